"""Reads the recovery delay from a server's marker, for `holdfast doctor`. A client's check would write the marker."""

from collections.abc import Mapping
from typing import Any

from ..._transport.operations import run, unwrap
from ..._transport.redis.connections import RedisConnection
from ..._transport.redis.protocol import pack, pack_body, reply_or_error
from ..._util import clock
from ...continuity import Continuity, RecoveryDelay
from .keys import RedisKeys
from .marker import Markers, Place
from .marker_scripts import MarkerField
from .marker_sighting import UNSEEN, Sighting

# These fields of `Sighting` have the names under which they are stored.
TIMES = (
    MarkerField.BORN,
    MarkerField.SEEN,
    MarkerField.PROMOTED,
    MarkerField.STARTED,
    MarkerField.ENDED,
    MarkerField.INTACT,
    MarkerField.LOST,
    MarkerField.BINDS,
    MarkerField.JUMPED,
    MarkerField.JUMP,
    MarkerField.LIFTED,
)
TEXTS = (MarkerField.RUN, MarkerField.FORMER, MarkerField.HEIR, MarkerField.WHY)


def read_delay(
    connection: RedisConnection,
    keys: RedisKeys,
    place: Place,
    *,
    info: Mapping[str, str],
    recovery_s: float | None,
    timeout_s: float,
) -> RecoveryDelay | None:
    """Return the recovery delay that a new client would keep. ``info`` has what could be read of the server's INFO.

    A promotion shows only after a client has noticed it. Raises a `HoldfastError` if the marker cannot be read.
    """

    def execute(command: bytes) -> Any:
        return connection.exchange(command, 1, timeout_s)[0]

    seconds, micros = unwrap(reply_or_error(execute(pack("TIME"))))
    values = unwrap(reply_or_error(execute(pack("HMGET", keys.marker(place.part), *TIMES, *TEXTS))))
    stored: dict[str, bytes | None] = dict(zip((*TIMES, *TEXTS), values, strict=True))
    found = _sighting(stored, info, now=int(seconds) * 1000 + int(micros) // 1000)
    continuity = Continuity()
    continuity.recovery_s = recovery_s
    judgement = Markers(keys, continuity).judge(place, UNSEEN, found)  # of a first sighting, which only reads
    unwrap(run(judgement, lambda commands: [execute(pack_body(command)) for command in commands]))
    return continuity.recovery_delay()


def _sighting(stored: Mapping[str, bytes | None], info: Mapping[str, str], now: int) -> Sighting:
    """Return what the script `COMPARE` would reply, as far as it matters to a new client."""
    fields: dict[str, Any] = dict.fromkeys(Sighting._fields, 0)
    fields |= {name: int(float(stored[name] or 0)) for name in TIMES}
    fields |= {name: stored[name] or b"" for name in TEXTS}
    uptime = max(0, int(info.get("uptime_in_seconds", 0)) - 1) * 1000
    born = fields[MarkerField.BORN] or now
    found = Sighting(**fields)._replace(now=now, uptime=uptime, born=born, sent=clock.now())
    run_id = info.get("run_id", "").encode()
    if found.run:
        is_restarted = run_id not in (b"", found.run)
    else:
        is_restarted = bool(run_id) and info.get("has_loaded_keys") == "yes"
    return found._replace(started=max(found.started, now - uptime)) if is_restarted else found
