"""The contract suite finds bugs: an engine with a planted bug fails the test that is meant to find it."""

import contextlib
from collections.abc import Callable, Sequence

import pytest

from holdfast.engines import engine_for
from holdfast.engines.common.queue_change import QueueChange
from holdfast.engines.memory import MemoryEngine
from holdfast.model import WANTED, CellReply, Change, Claim, ClaimStatus, Fence, Turnstile
from holdfast.testing.contract import cells as cell
from holdfast.testing.contract import signals
from holdfast.testing.contract import turnstiles as turnstile
from holdfast.testing.contract.seats import Seat
from tests.support.planted_engines import NoFenceOnOpen, NoOwnerCheck, NoTombstones, NoVersion, OffByOne, TokensRestart


class TellsOnlyAdmitted(MemoryEngine):
    class Changes(QueueChange):
        def admit(self) -> None:
            held = {id for id, entry in self.claims.items() if entry.admitted}
            super().admit()
            self.signals = [(inbox, one) for inbox, one in self.signals if one.kind != WANTED or one.key in held]


class WantedForEver(MemoryEngine):
    class Changes(QueueChange):
        def admit(self) -> None:
            super().admit()
            self.mark_wanted()


class LatestSizeForAll(MemoryEngine):
    class Changes(QueueChange):
        def admit(self) -> None:
            for id, entry in self.claims.items():
                self.claims[id] = entry._replace(capacity=self.turnstile.capacity)
            super().admit()


class RenewCreates(MemoryEngine):
    def _renew(self, turnstile: Turnstile, claim: Claim) -> ClaimStatus:
        self._enter(turnstile, claim, nowait=False)
        return super()._renew(turnstile, claim)


class PermitsArePlainClaims(MemoryEngine):
    def _renew(self, turnstile: Turnstile, claim: Claim) -> ClaimStatus:
        return super()._renew(turnstile, Claim(*claim))


class OpeningsAreOne(MemoryEngine):
    def _open(self, name: str, fence: Fence) -> CellReply:
        return super()._open(name, fence._replace(opening=1))

    def _put(
        self, name: str, fence: Fence, version: int, op_id: str, value: bytes | None, changes: Sequence[Change]
    ) -> CellReply:
        return super()._put(name, fence._replace(opening=1), version, op_id, value, changes)


@pytest.mark.parametrize(
    ("broken", "check"),
    [
        (NoOwnerCheck, turnstile.test_a_leave_of_what_is_not_there_disturbs_nobody),
        (OffByOne, turnstile.test_a_mutex_admits_one_and_then_the_next_in_order),
        (OffByOne, turnstile.test_a_semaphore_admits_what_fits_and_nobody_overtakes_a_heavy_one),
        (LatestSizeForAll, turnstile.test_a_heavy_claim_is_admitted_though_the_size_became_smaller_than_its_weight),
        (NoTombstones, turnstile.test_an_enter_that_arrives_after_its_leave_leaves_no_orphan),
        (TokensRestart, turnstile.test_tokens_rise_in_admission_order_and_after_the_turnstile_emptied),
        (RenewCreates, turnstile.test_renewing_never_creates),
        (PermitsArePlainClaims, turnstile.test_a_late_renewal_does_not_shorten_a_waiting_permit),
        (NoFenceOnOpen, cell.test_an_older_token_is_refused_from_the_opening_on),
        (NoVersion, cell.test_a_put_needs_the_version),
        (NoVersion, cell.test_a_resent_put_answers_as_before_and_lands_once),
        (OpeningsAreOne, cell.test_opening_again_refuses_the_earlier_opening),
    ],
    ids=lambda one: one.__name__,
)
def test_a_planted_bug_is_caught(broken: type[MemoryEngine], check: Callable[[Seat], None]) -> None:
    check(Seat(MemoryEngine(), None))
    with pytest.raises(AssertionError):
        check(Seat(broken(), None))


@pytest.mark.parametrize(
    ("broken", "check"),
    [
        (TellsOnlyAdmitted, signals.test_who_is_admitted_while_others_wait_knows_at_once_that_it_is_wanted),
        (TellsOnlyAdmitted, signals.test_all_who_are_admitted_together_are_wanted_if_anyone_still_waits),
        (WantedForEver, signals.test_who_waited_and_went_makes_nobody_wanted_who_is_admitted_later),
    ],
    ids=lambda one: one.__name__,
)
def test_a_planted_bug_in_what_is_told_is_caught(
    broken: type[MemoryEngine], check: Callable[[Callable[..., Seat]], None]
) -> None:
    for kind in (MemoryEngine, broken):
        engine = kind()
        with pytest.raises(AssertionError) if kind is broken else contextlib.nullcontext():
            check(lambda engine=engine: Seat(engine, None))


def test_an_engine_that_takes_a_recorded_turnstile_for_a_semaphore_is_caught(
    zookeeper_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("holdfast.engines.zookeeper.engine.is_record", lambda turnstile: False)
    with contextlib.closing(Seat(engine_for(zookeeper_url))) as seat, pytest.raises(AssertionError):
        turnstile.test_a_permit_of_a_rate_limit_outlives_its_client(seat)
