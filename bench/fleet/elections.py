"""Measure how long an election is without a leader after the leader is killed or resigns. Other processes are
already waiting to take over.
"""

import time
from typing import NamedTuple

import holdfast

from .crew import Crew, running_crew
from .engines import FleetEngine, url_of
from .member import NAME

KILLS, RESIGNATIONS = 9, 20


class Election(NamedTuple):
    """The results of the election benchmark: the seconds it took to replace each leader that was killed or resigned."""

    killed: list[float]
    resigned: list[float]


def measure(
    engine: FleetEngine, url: str, members: int, kills: int = KILLS, resignations: int = RESIGNATIONS
) -> Election:
    where = url_of(url, engine.ttl_s)
    with running_crew("candidate", where, ttl_s=engine.ttl_s) as all_, holdfast.connect(where) as hf:
        all_.tell(all_.start(members), "join")
        election = hf.election(NAME, ttl_s=engine.ttl_s)

        def ready() -> bool:
            return all_.holder("leader") is not None and len(election.candidates()) == members - 1

        def next_leader(after: float) -> float:
            def found() -> list[float]:
                return [one.start for one in all_.holdings() if one.start > after]

            return float(all_.until(found, "the next leads")[0])

        killed, resigned = [], []
        for _ in range(resignations):
            all_.until(ready, "all stand for election")
            leader = all_.holder("leader")
            assert leader is not None
            leader.send("resign")
            leader.wait_for("done")
            at = _last_end(all_)
            resigned.append(next_leader(at) - at)
        for number in range(kills):
            all_.until(ready, "all stand for election")
            # The kills must come at different times between two renewals, so vary the pause.
            time.sleep(engine.ttl_s * (0.5 + number / kills))
            leader = all_.holder("leader")
            assert leader is not None
            at = all_.kill(leader)
            killed.append(next_leader(at) - at)
            all_.tell(all_.start(), "join")
    return Election(killed, resigned)


def _last_end(all_: Crew) -> float:
    """Return the most recent time at which one of the worker processes ``all_`` stopped being the leader."""
    return max(one.end for one in all_.holdings() if one.end < float("inf"))
