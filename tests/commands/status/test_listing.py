"""`holdfast status` reads very many locks in limited steps, and prints readable tables. In virtual time."""

import json
from typing import Any

import pytest

from holdfast._commands.cli import status, status_output
from holdfast._commands.status import overview
from holdfast._commands.status.document import document, document_pieces
from holdfast._commands.status.listing import LockTotals
from holdfast._commands.status.overview import gather
from holdfast._runtime.threads import drive
from holdfast.core import engine_client
from holdfast.engines import memory_state
from holdfast.testing.threads import FakeClient

COUNT = 50


@pytest.fixture
def many(hf: FakeClient, monkeypatch: pytest.MonkeyPatch) -> FakeClient:
    """Locks, of which ``l7`` has two waiters and ``l30`` one, in pages of ten."""
    monkeypatch.setattr(memory_state, "PAGE", 10)
    monkeypatch.setattr(status, "PAGE", 10)
    leases = [hf.lock(f"l{number}", ttl_s=1000).acquire() for number in range(COUNT)]
    for number, waiting in ((7, 2), (30, 1)):
        for _ in range(waiting):
            claim_state = hf.session.new_claim_state(leases[number]._claim_state.turnstile, 1, 1000)
            drive(hf.session.enter(claim_state, nowait=False))
    return hf


def out(capsys: pytest.CaptureFixture[str]) -> str:
    return capsys.readouterr().out


def test_the_busiest_locks_are_looked_at_and_the_others_counted(many: FakeClient) -> None:
    view = drive(gather(many.session, most=3))
    assert [(one.name, len(one.waiting)) for one in view.locks] == [("l0", 0), ("l30", 1), ("l7", 2)]
    assert view.unseen == LockTotals(COUNT - 3, COUNT - 3, 0)
    assert drive(gather(many.session, "l4", most=20)).unseen == LockTotals()


def test_no_request_has_to_wait_for_the_others(many: FakeClient, monkeypatch: pytest.MonkeyPatch) -> None:
    """However many they are: each has the time that a client gives to one."""
    monkeypatch.setattr(engine_client, "REQUESTS_AT_ONCE", 10)
    monkeypatch.setattr(overview, "REQUESTS_AT_ONCE", 10)
    link = many.session.runtime.link
    call, call_many = link.call, link.call_many
    given_s: list[float] = []

    def slowly(asked: Any, timeout_s: float, then: Any) -> Any:
        given_s.append(timeout_s)
        many.clock.advance(0.5)
        return then(asked, timeout_s)

    monkeypatch.setattr(link, "call", lambda request, s: slowly(request, s, call))
    monkeypatch.setattr(link, "call_many", lambda requests, s: slowly(requests, s, call_many))
    assert len(drive(gather(many.session, patience_s=1.0)).locks) == COUNT
    assert len(given_s) > COUNT / 10 * 2
    assert min(given_s) >= 0.5


def test_all_are_shown_in_pages_the_busiest_first(many: FakeClient, capsys: pytest.CaptureFixture[str]) -> None:
    view, pages = status.in_pages(many.session, "")
    status.print_overview(view, pages, None, "")
    rows = [line.split() for line in out(capsys).splitlines() if " holds " in line]
    assert [row[1] for row in rows[:3]] == ["l7", "l30", "l0"]
    assert sorted(row[1] for row in rows) == sorted(f"l{number}" for number in range(COUNT))


def test_json_has_all_of_them_and_the_form_that_it_has_for_a_few(many: FakeClient) -> None:
    view, pages = status.in_pages(many.session, "", as_stored=True)
    assert len(view.locks) == 10
    text = "".join(document_pieces(view, False, pages))
    everything = drive(gather(many.session))
    assert text == json.dumps(document(everything, False), indent=2)
    nothing = drive(gather(many.session, "nobody"))
    assert "".join(document_pieces(nothing, False, ())) == json.dumps(document(nothing), indent=2)


def test_where_many_are_left_out_it_is_said_how_to_see_only_some(
    many: FakeClient, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    view = drive(gather(many.session, most=20))
    status.print_overview(view, (), 20, "")
    few = out(capsys)
    assert "and 33 more claims (--all lists them)" in few
    assert "in all" not in few
    monkeypatch.setattr(status_output, "MANY", 30)
    status.print_overview(view, (), 20, "")
    assert "50 locks in all; 3 claims are waiting." in out(capsys)


def test_reported_loads_are_shown_for_members_and_partitions(
    hf: FakeClient, capsys: pytest.CaptureFixture[str]
) -> None:
    with hf.partitions("orders", 3).join(name="web") as share:
        hf.clock.advance(1)
        status.print_overview(drive(gather(hf.session)), (), None, "")
        assert "load" not in out(capsys)
        share.owned[0].report_load(4800)
        share.owned[1].report_load(12.25)
        hf.clock.advance(10)
        view = drive(gather(hf.session))
    status.print_overview(view, (), None, "")
    rows = [line.split() for line in out(capsys).splitlines()]
    assert ["web", "alive", "3", "3", "4,812"] in [row[:5] for row in rows]
    assert [row[3:] for row in rows if row[1:2] == ["web"]] == [["4,800"], ["12.2"], []]
    (orders,) = document(view, True)["partitions"]
    assert [one["load"] for one in orders["members"] + orders["places"]] == [4812.25, 4800, 12.25, None]


def test_the_records_of_keys_push_no_lock_out(hf: FakeClient, capsys: pytest.CaptureFixture[str]) -> None:
    for key in "abcde":
        hf.once(key).call(int)
    with hf.lock("zoo"):
        status.print_overview(drive(gather(hf.session, most=3)), (), 3, "")
    assert "zoo" in out(capsys)


def test_a_finished_key_is_shown_as_done_and_not_as_held(hf: FakeClient, capsys: pytest.CaptureFixture[str]) -> None:
    hf.once("paid").call(int)
    status.print_overview(drive(gather(hf.session)), (), None, "")
    words = out(capsys).split()
    assert "done" in words
    assert "holds" not in words


def test_rate_limits_get_a_row_each_and_push_no_lock_out(hf: FakeClient, capsys: pytest.CaptureFixture[str]) -> None:
    for number in range(30):
        assert hf.rate_limit(f"customer:{number}", 100).take()
    for _ in range(40):
        assert hf.rate_limit("partner", 40).take()
    with hf.semaphore("zoo", 2):
        status.print_overview(drive(gather(hf.session, most=20)), (), 20, "")
        lines = [line.split() for line in out(capsys).splitlines()]
        assert [line[1] for line in lines if "holds" in line] == ["zoo"]
        assert lines[lines.index(["rate", "limits"]) + 2] == ["partner", "40", "40", "0"]
        assert " ".join(lines[-1]) == "… and 21 more rate limits (--all lists them)"
        assert len(lines) < 20
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(status, "PAGE", 10)
            status.print_overview(*status.in_pages(hf.session, ""), None, "")
        everything = out(capsys)
        assert (everything.count("customer:"), everything.count("partner")) == (30, 1)
