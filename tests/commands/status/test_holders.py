"""The tables of `status` and `watch` tell holders from waiters, and leave out a recovery delay that was seen."""

import io

from rich.console import Console

from holdfast._commands.cli.status_output import StatusTables
from holdfast._commands.processes.run_lock import MOST_HOLDERS, _permits
from holdfast._commands.status.holders import limit_of, link
from holdfast._commands.status.overview import Overview
from holdfast._commands.status.recovery_delay import DelayHistory, DelayStatus
from holdfast.continuity import Continuity
from holdfast.model import UNBOUNDED, ClaimView, Snapshot


def claim(id: str, weight: int = 1, *, admitted: bool = True, age_s: float = 1.0) -> ClaimView:
    return ClaimView(id, 7, weight, admitted, "host:1", b"", age_s, 15.0)


def shared(*claims: ClaimView) -> Snapshot:
    return Snapshot("shared", "deploy", UNBOUNDED, claims)


def printed(tables: StatusTables, view: Overview) -> str:
    text = io.StringIO()
    Console(file=text, width=120).print(*tables.sections(view))
    return " ".join(text.getvalue().split())


def test_each_limit_is_found_from_its_permits() -> None:
    for limit in range(2, MOST_HOLDERS + 1):
        assert limit_of(shared(claim("a.1", _permits(limit)))) == limit


def test_no_limit_is_given_unless_all_holders_have_the_same() -> None:
    assert limit_of(shared(claim("a.1", _permits(None)))) is None
    assert limit_of(shared(claim("a.1", _permits(2)), claim("b.1", _permits(4)))) is None


def test_a_holder_with_the_same_owner_as_a_shared_run_is_still_a_holder() -> None:
    locks = [Snapshot("lock", "deploy", 1, (claim("a.1"),)), shared(claim("b.1"))]
    assert printed(StatusTables(120), Overview(0.0, locks=tuple(link(locks)))).count(" holds ") == 2


def test_a_linked_lock_is_listed_once_if_its_halves_are_on_two_pages() -> None:
    mutex = Snapshot("lock", "deploy", 1, (claim("b.1"),))
    first, later = link([shared(claim("a.1"), claim("b.2", UNBOUNDED, admitted=False)), mutex])
    tables = StatusTables(120, None)
    assert printed(tables, Overview(0.0, locks=(first,))).count(" holds ") == 1
    assert list(tables.more_locks([later])) == []


def test_only_a_holder_that_was_admitted_in_a_recovery_delay_counts_from_its_end() -> None:
    history = DelayHistory()
    history.note(None, 100.0)
    history.note(DelayStatus("Redis was flushed", until=115.0), 101.0)
    history.note(None, 130.0)
    ages_s = {"before": 50.0, "during": 38.0, "after": 12.0}
    locks = tuple(Snapshot("lock", name, 1, (claim("a.1", age_s=age_s),)) for name, age_s in ages_s.items())
    view = Overview(140.0, locks=locks, past_delays=tuple(history.past))
    text = printed(StatusTables.for_view(view, 120, None), view)
    for row in ("before host:1 holds 50 s", "during host:1 holds at least 25 s", "after host:1 holds 12 s"):
        assert row in text


def test_the_last_recovery_delay_is_known_after_it_has_passed_or_was_ended() -> None:
    continuity = Continuity(lambda: 1000.0)
    assert continuity.last_delay() is None
    continuity.lost("Redis was flushed", age_s=100.0)
    assert continuity.recovery_delay() is None
    assert continuity.last_delay() == (900.0, 915.0)
    continuity.end(800.0)
    assert continuity.last_delay() == (900.0, 915.0)
    continuity.end(904.0)
    assert continuity.last_delay() == (900.0, 904.0)
