"""What the program believes that it holds, and the checks of those beliefs. They read only the public API."""

import math
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any, NoReturn

from .plan import SHORT_S, TTL_S, Check, LockUse
from .scheduler import Scheduler

SURE_S = TTL_S * 2 / 3
"""For how long after `detach` a lease certainly lasts."""


@dataclass(eq=False)
class Hold:
    """One acquisition. The program relies on it until it begins a release that is meant for this one."""

    variable: int
    who: str
    use: LockUse
    client: int
    how: str
    lease: Any
    """None in a decorated function, which gets no lease."""
    asked_at: float
    lock: Any = None
    stack: Any = None
    generator: Any = None
    """The suspended generator whose block has the lease, until an actor finishes it."""
    users: set[str] = field(default_factory=set)
    """The actors that may enter a reentrant lock beside this: who acquired it, and who has taken its block over."""
    in_block_of: str = ""
    """The actor that is running the lease's block. Nobody else can end that block."""
    needs_clean_up: bool = False
    """Whether the program's end has to release the lease, because no block will."""
    in_handler: bool = False
    ends_at: float = math.inf
    """From when the lease may end by its own options."""
    releases: int = 0
    """How many releases, detaches or ends of its block the program has begun."""
    let_go_at: float = math.inf
    """When the first of them began."""
    is_being_released_by_lock: bool = False
    has_ended_early: bool = False
    is_watched: bool = False
    told: int = 0
    text: str = ""
    attaches: int = 0
    promised_until: float = -math.inf
    """Until when the detached lease must be there for the first `attach`."""

    def __str__(self) -> str:
        return f"v{self.variable} of {self.who}"


class Ledger:
    """All acquisitions of a run. ``watches`` says whether holders expect `on_lost` to tell them of a loss."""

    def __init__(self, scheduler: Scheduler, *, watches: bool) -> None:
        self.holds: list[Hold] = []
        self.closed: set[int] = set()
        """The clients whose `close` has been called."""
        self.cancelled_all_at = -math.inf
        self._highest_tokens: dict[str, int] = {}
        self._scheduler, self._watches = scheduler, watches

    def fail(self, check: Check, why: str) -> NoReturn:
        self._scheduler.end(check, why)

    def find(self, variable: float) -> Hold | None:
        return next((one for one in reversed(self.holds) if one.variable == variable), None)

    def _state(self, hold: Hold) -> str:
        if hold.lease is None:
            return "LOST" if self.may_be_lost(hold) else "HELD"
        with self._scheduler.quiet():
            return str(hold.lease.state)

    def _is_inside(self, hold: Hold) -> bool:
        return not hold.releases and self._state(hold) in ("HELD", "UNSURE")

    def _has_joined_in_handler(self, new: Hold, old: Hold) -> bool:
        """Return whether a handler shares the lease of ``old``, as it can just after a release has been called."""
        if not new.in_handler or new.lease is None or old.lease is None:
            return False
        if new.use.has("sticky") or old.use.has("sticky"):  # such a lease has no token once it is released
            return False
        with self._scheduler.quiet():
            return bool(new.lease.token == old.lease.token)

    def enter(self, new: Hold) -> None:
        """Record an acquisition, and check that there was room for it."""
        self._scheduler.note(new.who, f"holds {new.use.name!r} as v{new.variable}")
        if new.use.is_short:
            new.ends_at = min(new.ends_at, new.asked_at + SHORT_S * 0.9)
        others = [one for one in self.holds if one.use.name == new.use.name]
        self.holds.append(new)
        new.users.add(new.who)
        if new.use.has("reentrant"):
            same_client = [hold for hold in others if hold.client == new.client]
            # An actor that has taken a block over continues the work of the actor that began it.
            for hold in same_client:
                if new.who in hold.users and not hold.releases:
                    new.users |= hold.users
            own = [hold for hold in same_client if hold.users & new.users]
            others = [one for one in others if one not in own]
            # The work may share a lease that it held during this call, and the shared lease ends when that one does.
            for one in own:
                if one.let_go_at > new.asked_at or self._has_joined_in_handler(new, one):
                    new.ends_at, new.asked_at = min(new.ends_at, one.ends_at), min(new.asked_at, one.asked_at)
        if self._is_inside(new):
            inside = [one for one in others if self._is_inside(one)]
            if sum(one.use.share for one in [new, *inside]) > 1:
                why = f"{new} holds {new.use.name!r} beside {' and '.join(map(str, inside))}"
                self.fail(Check.EXCLUSION, why)
            sent = [one for one in others if self._scheduler.now < one.promised_until]
            if sum(one.use.share for one in [new, *inside, *sent]) > 1:
                self.fail(Check.DETACHED, f"{new} holds {new.use.name!r}, although {sent[0]} waits to be attached")
            self._check_token(new)
        self.check()

    def _check_token(self, new: Hold) -> None:
        """Check that an exclusive holder's token is above all earlier ones, unless it may go on under an old lease."""
        if new.lease is None or new.use.share < 1 or new.use.has("reentrant") or new.how == "attach":
            return
        with self._scheduler.quiet():
            token = new.lease.token
        if token <= (highest := self._highest_tokens.get(new.use.name, 0)):
            self.fail(Check.TOKENS, f"the token of {new} is {highest - token} below that of an earlier holder")
        self._highest_tokens[new.use.name] = token

    def watch(self, hold: Hold) -> None:
        """Register a callback for the loss of a lease, if this run's holders do that."""

        def on_lost() -> None:
            hold.told += 1
            self._scheduler.note(hold.who, f"is told that v{hold.variable} is lost")
            if hold.told > 1:
                self.fail(Check.TOLD, f"on_lost of {hold} was called twice")

        if self._watches and hold.lease is not None:
            hold.is_watched = True
            hold.lease.on_lost(on_lost)

    def let_go(self, hold: Hold, who: str, what: str) -> None:
        """Record that the program no longer relies on ``hold``. ``what`` is the event."""
        self.check()
        self._scheduler.note(who, what)
        hold.releases += 1
        hold.let_go_at = min(hold.let_go_at, self._scheduler.now)

    def may_be_lost(self, hold: Hold) -> bool:
        now = self._scheduler.now
        return now >= hold.ends_at or hold.client in self.closed or hold.asked_at <= self.cancelled_all_at

    def check(self) -> None:
        """Check that every lease on which the program relies is held, or has ended for a reason and says so."""
        for hold in self.holds:
            if hold.releases or (state := self._state(hold)) in ("HELD", "UNSURE"):
                continue
            hold.has_ended_early = True
            if state == "LOST":
                self.check_loss(hold, "is LOST")
            elif hold.client not in self.closed:
                self.fail(Check.OWN_RELEASE, f"{hold} is {state}, but no release was meant for it")
            elif self._watches:
                self.fail(Check.TOLD, f"{hold} was ended by close(), and is {state} instead of LOST")

    def check_loss(self, hold: Hold, what: str) -> None:
        if not self.may_be_lost(hold):
            check = Check.DETACHED if hold.how == "attach" else Check.KEPT
            self.fail(check, f"{hold} {what}, although its client is open and Redis has always answered")

    def waits_for_itself(self, use: LockUse, stopped: Collection[str]) -> bool:
        """Return whether a wait for ``use`` cannot end, if the actors in ``stopped`` stand still during it."""
        blocking = [hold for hold in self.holds if hold.use.name == use.name and hold.in_block_of in stopped]
        if use.kind == "read":
            return bool(blocking)  # a writer may wait between the two reads
        return use.share + sum(hold.use.share for hold in blocking) > 1

    def check_told(self) -> None:
        """Check, long after the program's end, that each loss has been reported."""
        for hold in self.holds:
            if hold.is_watched and hold.has_ended_early and not hold.told:
                self.fail(Check.TOLD, f"{hold} ended while it was in use, and on_lost was never called")
