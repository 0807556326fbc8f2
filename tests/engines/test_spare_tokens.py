"""Spare tokens in memory, in a new SQLite file, and with ``tokens_above``."""

from contextlib import closing
from pathlib import Path

from holdfast.engines import engine_for
from holdfast.model import Fence
from holdfast.testing.contract.seats import Seat
from holdfast.testing.contract.turnstiles import MUTEX
from holdfast.testing.engine import ScriptedEngine
from tests.support.shared_claims import enter_shared, tokens_of


def test_while_a_tests_clock_stands_still_followers_get_the_tokens_of_plain_claims() -> None:
    plain, sharing = (Seat(ScriptedEngine(lambda: 1000.0)) for _ in range(2))
    tokens = [token for id in "ab" for token in tokens_of(enter_shared(sharing, MUTEX, id, followers=2))]
    assert tokens == [plain.enter(MUTEX, id).token for id in "abcdef"]


def test_a_new_sqlite_file_has_no_spare_tokens_that_its_predecessor_may_have_given_out(tmp_path: Path) -> None:
    with closing(Seat(engine_for(f"sqlite://{tmp_path}/locks.db"))) as seat:
        assert enter_shared(seat, MUTEX, "a").spare == 0


def test_spare_tokens_are_raised_with_all_others() -> None:
    above = 3 * 10**15
    seat = Seat(engine_for(f"memory://?tokens_above={above}"))
    first, *_, last = tokens_of(enter_shared(seat, MUTEX, "a"))
    assert above < first < last
    assert seat.open("cell", Fence(MUTEX.address, first, "a", 1)).token == first
