"""Explains a failed run in a few lines: the violation, the events from the first wrong belief on, and a command.

With the wrong belief come its request and the faults around it. There is none if an engine admits too many and tells
each the truth, for cells and stores, or if the run is endless or replays differently. Then the last events are shown.

``>`` marks the events that prove the violation, and ``!`` the first *wrong belief*, in which a client and the engine
differ about a claim. ``--events`` lists the whole run. ``--changes`` turns shrinking off, so leave it out to shrink a
failure of ``tests/simulator/test_seeds.py``.
"""

import json
import re
import shlex
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from holdfast.lab.checkers import Violation
from holdfast.lab.history import Event
from holdfast.model import NEVER_S

from .beliefs import Belief, Observer, Request, observed
from .plan import Plan
from .protocols import plan_of
from .simulation import Outcome

MOST_EVENTS = 6
"""How many events are shown besides the proof, the wrong belief, and its causes."""

MOST_CAUSES = 3
"""How many faults are shown, and how many requests."""

UNTOLD = ("start", "end", "calm", "fault", "healed", "paused", "resumed", "killed")
"""The events that are not listed with those of a name. The line of a fault says what it did, and when it ended."""


class Line(NamedTuple):
    """A line of a story. ``mark`` is "!" for the wrong belief, and ">" for an event that proves the violation."""

    at: float
    who: str
    text: str
    mark: str = " "

    def __str__(self) -> str:
        return f"{self.mark} {self.at:10.4f}  {self.who:4} {self.text}"


def command(plan: Plan) -> str:
    """Return the shell command that runs exactly this plan. It names the seed, and the fields that differ from it."""
    drawn, fields = json.loads(plan_of(plan.protocol, plan.seed).dump()), json.loads(plan.dump())
    changes = json.dumps({name: value for name, value in fields.items() if value != drawn[name]}, separators=(",", ":"))
    return f"python -m simulator --protocol {plan.protocol} --seeds {plan.seed} --changes {shlex.quote(changes)}"


def story(outcome: Outcome) -> str:
    """Explain the earliest violation of a run. This replays the run, so a planted bug must still be in place."""
    plan = outcome.plan
    if found := [(verdict.name, one) for verdict in outcome.verdicts for one in verdict.violations]:
        checker, violation = min(found, key=lambda one: _proven_at(one[1]))
        more = f" (and {len(found) - 1} more)" if len(found) > 1 else ""
        lines = [f"VIOLATION {checker}: {violation.text.rstrip()}{more}", _scene(plan), *_explained(outcome, violation)]
    else:
        lines = [*_headlines(outcome), _scene(plan)]
    is_shrunk = plan != plan_of(plan.protocol, plan.seed)
    return "\n".join([*lines, f"replay{'' if is_shrunk else ' (or shrink, without --changes)'}: {command(plan)}"])


def listing(outcome: Outcome) -> str:
    """Return all violations, constants and events of a run."""
    proof = [event for verdict in outcome.verdicts for one in verdict.violations for event in one.events]
    constants = [f"{key} = {value}" for key, value in outcome.plan.constants]
    events = [str(_line(event, proof)) for event in outcome.events]
    return "\n".join([*_headlines(outcome), _scene(outcome.plan), *constants, *events])


def _headlines(outcome: Outcome) -> list[str]:
    undecided = [f"UNDECIDED {verdict.name}: {text}" for verdict in outcome.verdicts for text in verdict.undecided]
    return [*(f"VIOLATION {text}" for text in outcome.violations), *undecided] or ["nothing was violated"]


def _scene(plan: Plan) -> str:
    spec = "tame" if plan.tame else "wild, so clocks and servers may break their specification"
    return (
        f"{plan.protocol}, seed {plan.seed}: {plan.hosts} hosts of {plan.tasks} tasks, {plan.rounds} rounds each, "
        f"{plan.keys} keys, leases of {plan.ttl_s:g} s; {spec}"
    )


def _proven_at(violation: Violation) -> float:
    """Return when a violation became certain. That is the end of the run if nothing answered, or if it has no proof."""
    if all(event["what"] in ("ask", "call") for event in violation.events):
        return NEVER_S
    return max(float(event["at"]) for event in violation.events)


def _explained(outcome: Outcome, violation: Violation) -> list[str]:
    """Return a sentence on where the story begins, and its lines."""
    observer, end = observed(outcome), _proven_at(violation)
    keys = _keys(outcome.events, violation, observer.keys if observer else {})
    proof = violation.events[-MOST_EVENTS:]
    events = [event for event in _events_of(keys, outcome.events) if event["at"] < end and event not in proof]
    subject, requests = ", ".join(sorted(keys)) or "the run", list[Line]()
    if observer and (belief := _first_wrong(observer, violation, keys)):
        opening = f"The events of {subject}, from the first wrong belief (!) on"
        end = end if proof else belief.until
        events = [event for event in events if belief.since <= event["at"] <= end]
        if len(events) > MOST_EVENTS:
            opening += f", without {len(events) - MOST_EVENTS} in the middle"
            events = events[: MOST_EVENTS // 2] + events[-MOST_EVENTS // 2 :]
        faults = _faults(outcome, keys, belief.since - outcome.plan.ttl_s, end, belief.who)[:MOST_CAUSES]
        lines = [*faults, Line(belief.since, belief.who, belief.text, "!")]
        requests = _requests(observer.requests, belief)
    else:
        why = "No wrong belief was found" if observer else "The run could not be observed again, so no belief is known"
        opening = f"{why}. The last events of {subject}"
        events = events[-MOST_EVENTS:]
        lines = _faults(outcome, keys, 0.0, end)[-MOST_CAUSES:]
    lines += [_line(event, proof) for event in outcome.events if event in events or event in proof]
    # Within an instant, a belief comes before the events that follow from it, and a request after them.
    return [f"{opening}:", *map(str, sorted(lines + requests, key=lambda line: line.at))]


def _name(key: object) -> str:
    """Return ``x`` for ``lock:x``, which is also the name of the cell that this lock guards."""
    return str(key).rpartition(":")[2]


def _keys(events: Sequence[Event], violation: Violation, of_claims: dict[str, str]) -> set[str]:
    """Return the keys in a violation's proof, or else those whose address or claim its text mentions."""
    if keys := {str(event["key"]) for event in violation.events if "key" in event}:
        return keys
    known = of_claims | {str(event["key"]): str(event["key"]) for event in events if "key" in event}
    return {known[word] for word in _words(violation) if word in known}


def _words(violation: Violation) -> list[str]:
    return [word.strip(".:") for word in re.findall(r"[\w.:/-]+", violation.text)]


def _events_of(keys: set[str], events: Sequence[Event]) -> list[Event]:
    """Return the events about these keys, or about any if there are none. A call's result has only the call's id."""
    names = set(map(_name, keys))
    named = [event for event in events if "key" in event and _name(event["key"]) in names]
    ids = {event["id"] for event in named if "id" in event}
    told = (event for event in events if event["what"] not in UNTOLD)
    return [event for event in told if not keys or event.get("id") in ids or _name(event.get("key")) in names]


def _first_wrong(observer: Observer, violation: Violation, keys: set[str]) -> Belief | None:
    """Return the wrong belief about these keys that best explains a violation.

    A run may have harmless ones, such as that of an evicted holder. So a belief must still stand when the violation is
    proven, or be about a claim that the violation names. Among equals, the earliest is taken.
    """
    end, names = _proven_at(violation), set(map(_name, keys))
    claims = {*_words(violation), *(event.get("claim") for event in violation.events)}
    hosts = {event.get("who") for event in violation.events}
    beliefs = [one for one in observer.lasting() if one.since <= end and _name(one.key) in names]
    return min(
        (one for one in beliefs if one.until >= end or one.claim in claims),
        key=lambda one: (one.until < end, one.claim not in claims, one.who not in hosts, not one.is_unsafe),
        default=None,
    )


def _faults(outcome: Outcome, keys: set[str], begin: float, end: float, who: str = "") -> list[Line]:
    """Return the faults that lasted at some time of a stretch. ``who`` leaves out those of the other hosts."""

    def touches(event: Event) -> bool:
        if event["kind"] == "evict":  # its target is a key, and not a machine
            return not keys or event["of"] in keys
        return not who or event["of"] == who or event["of"].startswith("s")

    faults = (event for event in outcome.events if event["what"] == "fault" and touches(event))
    return [_fault_line(event) for event in faults if event["at"] <= end and event["until"] >= begin]


def _fault_line(event: Event) -> Line:
    if event["kind"] == "evict":
        claims = ", ".join([*event["claims"], *event["waited"]]) or "nobody"
        return Line(event["at"], event["who"], f"fault    evict {claims} from {event['of']}")
    size = f" ({event['size']:g})" if event["size"] else ""
    until = f" until {event['until']:.4f}" if event["until"] > event["at"] else ""
    step = f", at {event['step']}" if "step" in event else ""
    return Line(event["at"], event["of"], f"fault    {event['kind']}{size}{until}{step}")


def _requests(requests: Iterable[Request], belief: Belief) -> list[Line]:
    """Return the request whose reply a belief came from, or else those that may have changed the engine just then."""
    under_way = [one for one in requests if one.sent < belief.since <= one.ended]
    answered = [one for one in under_way if one.who == belief.who and one.ended == belief.since]
    return [
        Line(one.sent, one.who, f"sends    {one.kind}, which returns at {one.ended:.4f}")
        for one in (answered or under_way)[-MOST_CAUSES:]
    ]


def _line(event: Event, proof: Sequence[Event]) -> Line:
    details = " ".join(
        f"{name}={round(value, 4) if isinstance(value, float) else value}"
        for name, value in event.items()
        if name not in ("at", "what", "who")
    )
    return Line(event["at"], event.get("who", ""), f"{event['what']:8} {details}", ">" if event in proof else " ")
