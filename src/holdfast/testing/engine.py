"""An engine in memory whose calls a test can make fail, and whose leases it can take away."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, Literal, cast, get_args, override

from ..contract import Request
from ..core.claim_rules import HOLDING
from ..core.claim_state import ClaimState
from ..core.locks.lease import LeaseBase
from ..core.locks.names import name_of
from ..core.locks.options import Name
from ..core.session import Session
from ..engines.memory import AsyncMemoryLink, MemoryEngine, MemoryLink
from ..errors import Misuse, OutcomeUnknown, Unavailable
from ..model import RATE_LIMITS, Turnstile

Op = Literal["ping", "enter", "leave", "renew", "look", "list", "open", "put", "read", "drop"]
OPS = frozenset(get_args(Op))


class Fault(AbstractContextManager["Fault"]):
    """A failure that a test has injected into the engine.

    If it is used as a context manager, the failure ends when the ``with`` block does.
    """

    def __init__(self, engine: ScriptedEngine, times: float, op: Op | None, done: bool) -> None:
        self._engine = engine
        self.times_left = times
        self.op = op
        self.done = done

    @override
    def __exit__(self, *exc: object) -> None:
        self._engine.faults.remove(self)


class ScriptedEngine(MemoryEngine):
    """An engine in memory for tests. A test can make chosen calls to it fail.

    All clients of one test share the same instance.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        super().__init__(clock, lambda: clock() * 1e6)
        self.faults: list[Fault] = []

    @override
    def blocking_link(self) -> MemoryLink:
        return ScriptedLink(self)

    @override
    def async_link(self) -> AsyncMemoryLink:
        return AsyncScriptedLink(self)

    def list(self, prefix: str) -> Request[Sequence[Turnstile]]:
        """Build a request for the turnstiles in use whose address starts with ``prefix``, sorted by address."""

        def find() -> Sequence[Turnstile]:
            self._sweep()
            return [self.queues[address].turnstile for address in sorted(self.queues) if address.startswith(prefix)]

        return Request("list", find)

    def unavailable(self, times: int | None = None, op: Op | None = None, done: bool = False) -> Fault:
        """Make calls to this test engine fail, and return a `Fault` object for the simulated failure.

        ``times`` is the number of calls that fail. By default there is no limit. ``op`` restricts the failure to one
        operation, such as "renew". By default all operations fail.

        Normally a failed call is not executed. With ``done=True`` it is executed, and only its reply is lost.

        To end the failure, call `available`. Or use the result in a ``with`` statement, and the
        failure ends with the block.

        Among the values of ``op``, "enter" acquires a lock, "leave" releases it, and "look" inspects it. "open", "put",
        "read" and "drop" are the operations on cells.
        """
        if op is not None and op not in OPS:
            raise Misuse(f"op must be one of {', '.join(sorted(OPS))} (the operation that should fail), not {op!r}")
        if times is not None and times < 1:
            raise Misuse(
                "times must be a positive integer (the number of calls that should fail), or None to make all "
                f"calls fail, not {times!r}"
            )
        fault = Fault(self, float("inf") if times is None else times, op, done)
        self.faults.append(fault)
        return fault

    def available(self) -> None:
        """End all simulated failures of this in-memory test engine, so that calls to it succeed again."""
        for fault in self.faults:
            fault.times_left = 0

    def next_fault(self, op: str) -> Fault | None:
        """Use up and return the fault for this call of ``op``, or return None if the call should succeed."""
        for fault in self.faults:
            if fault.times_left > 0 and fault.op in (None, op):
                fault.times_left -= 1
                return fault
        return None


def awaits_rate_limit(claim_states: Mapping[str, ClaimState], mailbox: object) -> bool:
    """Return whether ``mailbox`` is that of a call which waits for a rate limit. Time alone ends such a wait."""
    return any(
        claim_state.mailbox is mailbox and claim_state.turnstile.address.startswith(RATE_LIMITS)
        for claim_state in list(claim_states.values())
    )


def take_away(lease: LeaseBase) -> None:
    """Make ``lease`` LOST, as if its holder had been evicted. The next waiter is admitted."""
    _evict(lease._session, lease._held_claim_state())  # pyright: ignore[reportPrivateUsage]


def take_away_named(session: Session, name: Name) -> None:
    """Make each lease LOST that ``session`` holds under this name or address. Raises `Misuse` if there is none."""
    name = name_of(name)
    held = [claim_state for claim_state in list(session.claim_states.values()) if claim_state.phase in HOLDING]
    named = [state for state in held if name in (state.turnstile.name, state.turnstile.address)]
    if not named:
        addresses = sorted(claim_state.turnstile.address for claim_state in held)
        raise Misuse(f"this client holds no lease named {name!r}; it holds {addresses}")
    for claim_state in named:
        _evict(session, claim_state)


def _evict(session: Session, claim_state: ClaimState) -> None:
    if claim_state.heir is not None:  # the lease was released, and its claim is another holder's by now
        return
    leave = session.engine.leave(claim_state.turnstile, claim_state.claim.id, True)
    MemoryLink(cast(ScriptedEngine, session.engine)).call(leave, 1.0)
    session.registry.lose(claim_state, "the test took it away")


_LOSABLE: dict[type[Any], type[Any]] = {}


def make_losable(handle: Any) -> None:
    """Give a lease object the method ``lose()``."""
    kind: type[Any] = handle.__class__
    if kind not in _LOSABLE:
        _LOSABLE[kind] = type(f"Fake{kind.__name__}", (kind,), {"__slots__": (), "lose": take_away})
    handle.__class__ = _LOSABLE[kind]


class ScriptedLink(MemoryLink):
    """A link that raises the errors that the test has scheduled."""

    engine: ScriptedEngine

    @override
    def call[T](self, request: Request[T], timeout_s: float) -> T:
        with self.engine.lock:
            fault = self.engine.next_fault(request.op)
            if fault is None:
                return super().call(request, timeout_s)
            if not fault.done:
                raise Unavailable(
                    f"simulated failure: the test made {request.op} requests fail, so this request was not executed"
                )
            super().call(request, timeout_s)
            raise OutcomeUnknown(
                f"simulated failure: the {request.op} request was executed, but the test dropped its reply"
            )


class AsyncScriptedLink(AsyncMemoryLink):
    """The same for asyncio."""

    def __init__(self, engine: ScriptedEngine) -> None:
        super().__init__(engine)
        self._link = ScriptedLink(engine)
        self.inbox = self._link.inbox
