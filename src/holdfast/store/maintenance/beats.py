"""Keeps the beats of nodes that sync every write, and reads from them which nodes were restarted or put back.

A node stores a beat first, and other nodes get a copy only afterwards. So a copy is never later than the node's own
beat, unless the node has lost writes.
"""

from collections.abc import Mapping

from ..data.beat import NodeBeat
from ..data.map import StoreMap
from ..data.marker import EMPTY, SERVING, SYNCED, NodeMarker
from ..data.requests import KeepBeats, Operation, ProbeReply
from .sending import send_all

BEAT_MS = 2_000
"""The interval between two beats of a node, however many clients there are."""

BEAT_COPIES = 3
"""How many other nodes keep a copy of a node's beat."""

WITHIN_S = 1.0

_NO_BEAT = NodeBeat(0, "", "")


def was_restarted(name: str, reply: ProbeReply) -> bool:
    """Return whether a node that syncs every write has been restarted since its last beat."""
    return name in reply.beats and reply.beats[name].process != reply.process


def put_back(replies: Mapping[str, ProbeReply], markers: Mapping[str, NodeMarker]) -> list[str]:
    """Return the nodes whose own beat is earlier than a copy of it.

    The result is certain only if these nodes were probed after the others, since a beat can fall between two replies.
    """
    found: list[str] = []
    for name, marker in markers.items():
        if marker.state != EMPTY and marker.run_id == SYNCED:
            own = replies[name].beats.get(name, _NO_BEAT)
            later = [beat for beat in _copies(name, replies, markers) if beat.at_ms > own.at_ms]
            # A node that was filled since both beats has a new incarnation, and owes nothing to either.
            if any(marker.incarnation in (own.incarnation, beat.incarnation) for beat in later):
                found.append(name)
    return found


def keep_beats(map: StoreMap, replies: Mapping[str, ProbeReply], markers: Mapping[str, NodeMarker]) -> Operation[None]:
    """Store the beats that are due, and then their copies. A node that fails gets its beat at a later call."""
    names = sorted(name for name in markers if not replies[name].refuses)
    due = {name: beat for name in names if (beat := _due_beat(name, replies, markers))} if len(names) > 1 else {}
    seen_ms = {name: replies[name].beats.get(name, _NO_BEAT).at_ms for name in due}
    requests = {name: [KeepBeats(map.origin, {name: beat}, seen_ms[name])] for name, beat in due.items()}
    answers = yield from send_all(requests, WITHIN_S)
    copies: dict[str, dict[str, NodeBeat]] = {}
    for name, beat in due.items():
        if answers[name] == [True]:
            at = names.index(name)
            for keeper in (names[at + 1 :] + names[:at])[:BEAT_COPIES]:
                copies.setdefault(keeper, {})[name] = beat
    yield from send_all({name: [KeepBeats(map.origin, beats)] for name, beats in copies.items()}, WITHIN_S)


def _due_beat(name: str, replies: Mapping[str, ProbeReply], markers: Mapping[str, NodeMarker]) -> NodeBeat | None:
    reply = replies[name]
    marker = markers[name]
    own = reply.beats.get(name, _NO_BEAT)
    if marker.run_id != SYNCED:
        return None
    if was_restarted(name, reply):
        # The restart is forgotten only once the marker shows that the node has to catch up. The time stays until the
        # node has been compared with others, since those that know a later one may not have answered yet.
        return None if marker.state == SERVING else own._replace(process=reply.process)
    if marker.state != SERVING or (own.incarnation == marker.incarnation and reply.now_ms < own.at_ms + BEAT_MS):
        return None
    at_ms = max([reply.now_ms, *(beat.at_ms + 1 for beat in _copies(name, replies, markers))])
    return NodeBeat(at_ms, marker.incarnation, reply.process)


def _copies(name: str, replies: Mapping[str, ProbeReply], markers: Mapping[str, NodeMarker]) -> list[NodeBeat]:
    return [replies[keeper].beats[name] for keeper in markers if name in replies[keeper].beats]
