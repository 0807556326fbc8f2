"""All that the verbs use of the core and its runtime. No other file of `_commands` imports from there.

The verbs use the public API where they can. For the rest, this module passes on some of the core's names, and has a
function for each thing that takes the insides of a session. Elsewhere, a verb only sends requests through a session,
and uses its clocks and signals.
"""

from __future__ import annotations  # noqa: TID253

import contextlib
import importlib
import itertools
import math
import os
import threading
from collections.abc import Callable, Container, Generator
from typing import TYPE_CHECKING

from .._clients import termination
from .._runtime.threads import drive
from .._util import forks
from ..continuity import RecoveryDelay
from ..core import recovery
from ..core.claim_state import LEADERS_SHARE, ClaimState
from ..core.engine_client import REQUESTS_AT_ONCE
from ..core.eviction import SUPERVISED_FROM, asked_to_leave, find_claims, is_supervised
from ..core.eviction import choose as choose_claims
from ..core.locks.lease import try_acquire
from ..core.locks.options import LockOptions, LockSpec, check_timeout, mutex, ttl_of, writer
from ..core.locks.timeouts import held_back
from ..core.locks.waiting import Queue
from ..core.session import Session
from ..errors import HoldfastError
from ..model import Snapshot, Turnstile
from ..sync.lease import Lease
from ..sync.lifetime import ClientBase

# A lock has loaded all of the above. The recipes are loaded when a verb asks for them, so that `run` starts quickly.
# A recipe's name stands in three places: in these imports for type checkers, in `_RECIPES`, and in `__all__`.
if TYPE_CHECKING:
    from ..core.changes import ChangeStep, FailoverChange
    from ..core.election import ElectionRules
    from ..core.groups.failure_detector import EXPECTED_SHARE, THRESHOLD, FailureDetector
    from ..core.groups.roster import split_payload
    from ..core.hand_over import HandOverRequest, check_leader, hand_over
    from ..core.leadership_record import LeadershipRecord
    from ..core.once import PeriodRun, Periods, periods
    from ..core.once.arguments import BEFORE_OUTLINE, BEFORE_WHOLE
    from ..core.once.names import BEFORE_ENDS
    from ..core.partitions.assigner import reassign
    from ..core.partitions.assignment import Assignment
    from ..core.partitions.membership import MemberInfo, member_turnstile, partition_turnstile
    from ..core.partitions.saves import SaveReport, saves_turnstile
    from ..core.partitions.transfers import TRANSFERRED
    from ..core.partitions.worker import NOBODY
    from ..sync.election import Election
else:
    _RECIPES = {
        "core.changes": "ChangeStep FailoverChange",
        "core.groups.failure_detector": "EXPECTED_SHARE FailureDetector THRESHOLD",
        "core.groups.roster": "split_payload",
        "core.hand_over": "HandOverRequest check_leader hand_over",
        "core.leadership_record": "LeadershipRecord",
        "core.once": "PeriodRun Periods periods",
        "core.once.arguments": "BEFORE_OUTLINE BEFORE_WHOLE",
        "core.once.names": "BEFORE_ENDS",
        "core.partitions.assigner": "reassign",
        "core.partitions.assignment": "Assignment",
        "core.partitions.membership": "MemberInfo member_turnstile partition_turnstile",
        "core.partitions.saves": "SaveReport saves_turnstile",
        "core.partitions.transfers": "TRANSFERRED",
        "core.partitions.worker": "NOBODY",
    }

    def __getattr__(name: str) -> object:
        for module, names in _RECIPES.items():
            if name in names.split():
                with forks.importing():
                    return getattr(importlib.import_module(f"holdfast.{module}"), name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


__all__ = [
    "BEFORE_ENDS",
    "BEFORE_OUTLINE",
    "BEFORE_WHOLE",
    "EXPECTED_SHARE",
    "NOBODY",
    "REQUESTS_AT_ONCE",
    "THRESHOLD",
    "TRANSFERRED",
    "Assignment",
    "ChangeStep",
    "ClaimState",
    "FailoverChange",
    "FailureDetector",
    "HandOverRequest",
    "LeadershipRecord",
    "LockOptions",
    "LockSpec",
    "MemberInfo",
    "PeriodRun",
    "Periods",
    "Queue",
    "SaveReport",
    "Session",
    "check_leader",
    "check_timeout",
    "choose_claims",
    "drive",
    "find_claims",
    "hand_over",
    "is_supervised",
    "member_turnstile",
    "mutex",
    "partition_turnstile",
    "periods",
    "reassign",
    "saves_turnstile",
    "split_payload",
    "ttl_of",
    "writer",
]
"""The names that are passed on from the core."""

EVICTION_POLL_S = 2.0
"""The pause between two looks for requests to leave. A subscription would cost each holder a connection."""

DELAY_MARKS = (recovery.LOSS.address, recovery.ENDED.address)
"""The addresses of the marks through which clients share a recovery delay."""


# -- requests


def ping(client: ClientBase) -> None:
    """Raise `Unavailable` unless the engine answers within the client's patience."""
    session = client.session
    drive(session.call(session.engine.ping()))


def look(client: ClientBase, turnstile: Turnstile) -> Snapshot:
    session = client.session
    return drive(session.call(session.engine.look(turnstile)))


async def take_and_release_s(session: Session, turnstile: Turnstile, ttl_s: float) -> float:
    """Return how long it takes to acquire a lock that guards nothing, and to release it."""
    claim_state = session.new_claim_state(turnstile, 1, ttl_s, heeds_delay=False)
    began = session.runtime.now()
    if await try_acquire(session, claim_state):
        await session.release(claim_state)
    return session.runtime.now() - began


# -- this client's claims


def claim_state_of(lease: Lease) -> ClaimState:
    return lease._claim_state  # pyright: ignore[reportPrivateUsage]


def rules_of(election: Election) -> ElectionRules:
    return election._rules  # pyright: ignore[reportPrivateUsage]


def own_claim_ids(client: ClientBase) -> Container[str]:
    return client.session.claim_states


def refuse_evicting_server(client: ClientBase) -> None:
    """Raise `Misuse` if the client's first lock would be refused because its Redis may evict keys."""
    drive(client.session.refuse_evicting_server())


def renewal_overdue_s(client: ClientBase) -> float:
    """Return for how long the most urgent renewal has been due. This is negative if none is due."""
    session = client.session
    claim_states = list(session.claim_states.values())  # a copy, since other threads add and remove claims
    due = min((claim_state.agenda.renew_at for claim_state in claim_states), default=math.inf)
    return session.runtime.now() - due


def renew_as_leader(client: ClientBase) -> None:
    """Renew the client's claims as often as a leader's, so that most of a lease is left when an outage begins."""
    client.session.registry.renew_share = LEADERS_SHARE


def lifeline_of(client: ClientBase) -> int | None:
    """Return the descriptor that keeps the client's locks while any process has it open, if there is one."""
    liveness = client.session.liveness
    return client.session.runtime.link.lifeline if liveness is None else liveness.lifeline


def uses_liveness_dir(client: ClientBase) -> bool:
    return client.session.liveness is not None


def keep_leases_after_death(client: ClientBase) -> None:
    """Leave the client's leases to expire if this process dies, in spite of ``liveness_dir``."""
    if (liveness := client.session.liveness) is not None:
        liveness.make_void()


# -- evictions


@contextlib.contextmanager
def obeying_evictions(client: ClientBase, evict: Callable[[ClaimState], None]) -> Generator[None]:
    """Make the claims of this block supervised, and call ``evict`` in a thread with each that is asked to leave."""
    session = client.session
    done = threading.Event()

    async def listen() -> None:
        while not done.wait(EVICTION_POLL_S):
            with contextlib.suppress(HoldfastError):
                for claim_state in await asked_to_leave(session):
                    evict(claim_state)

    if session.engine.capabilities.groups:  # the requests to leave are members of a group
        # An evicting client knows a supervised claim by the high number in its id.
        session.numbers = itertools.count(SUPERVISED_FROM + next(session.numbers))
        session.runtime.spawn(listen(), "holdfast-evictions")
    try:
        yield
    finally:
        done.set()


def end_as_evicted(client: ClientBase, claim_state: ClaimState) -> None:
    """End a lease as lost, which passes its lock on."""
    client.session.registry.revoke(claim_state, "it was evicted")


# -- the recovery delay


async def current_delay(session: Session) -> RecoveryDelay | None:
    """Ask the engine whether free locks are held back."""
    return await recovery.current_delay(session)


def last_delay(session: Session) -> tuple[float, float] | None:
    """Return when the last known recovery delay began, and its latest end, on the session's clock."""
    return session.continuity.last_delay()


def shares_delay(client: ClientBase) -> bool:
    """Return whether the engine has a place where clients note a recovery delay and its end."""
    has_board = client.session.continuity.board is not None
    return has_board or recovery.keeps_marks(client.capabilities)


def end_delay(client: ClientBase) -> None:
    """Note for all clients that the recovery delay is over."""
    drive(recovery.end_delay(client.session))


def held_back_s(client: ClientBase, spec: LockSpec) -> float:
    """Return for how much longer this client holds a lock back."""
    wait_s, _ = client.session.continuity.delay_of(spec.turnstile, spec.ttl_s)
    return wait_s


def why_held_back(client: ClientBase, spec: LockSpec) -> str:
    """Return a clause that says why a lock is held back and for how long, or "" if it is not."""
    return held_back(client.session, spec.turnstile, spec.ttl_s)


# -- this process


def unset_sigterm_variable() -> None:
    """Unset HOLDFAST_HANDLE_SIGTERM for a verb that handles SIGTERM itself. Its clients would only log a warning."""
    os.environ.pop(termination.VARIABLE, None)
