"""What members publish about their saves. Mostly in virtual time."""

from typing import Any

import pytest

import holdfast
from holdfast import LeaseLost, StaleToken, Unavailable
from holdfast.core.partitions import intervals
from holdfast.core.partitions.saves import SaveReport, SaveReporter
from holdfast.lab.servers import eventually
from tests.core.partitions.test_membership import joined
from tests.support.apis import Api, go


async def reports(hf: Any) -> dict[str, Any]:
    entries = (await go(hf.cell("savestats:p").read(None))).entries
    return {member_id: SaveReport.load(entry) for member_id, entry in entries.items()}


def record_requests(hf: Any, monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, str]]:
    """Return a list that gets the operation and the address of each enter, look, open, put and read."""
    requests: list[tuple[str, str]] = []

    def record(op: str) -> None:
        build = getattr(type(hf.engine), op)

        def recording(engine: Any, target: Any, *arguments: Any, **options: Any) -> Any:
            requests.append((op, getattr(target, "address", target)))
            return build(engine, target, *arguments, **options)

        monkeypatch.setattr(type(hf.engine), op, recording)

    for op in ("enter", "look", "open", "put", "read"):
        record(op)
    return requests


def test_the_last_save_and_the_refused_ones_are_published(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        share = await joined(hf)
        await go(hf.clock.advance(6))
        assert await reports(hf) == {share.member_id: SaveReport(None, 0)}
        await go(share.owned[0].save(b"1"))
        saved_at = hf.session.runtime.wall()
        released = share.owned[1]
        await go(released.release())
        for _ in range(2):
            with pytest.raises((LeaseLost, StaleToken)):
                await go(released.save(b"2"))
        await go(hf.clock.advance(6))
        assert await reports(hf) == {share.member_id: (pytest.approx(saved_at, abs=1), 2, None)}

    api.run(scenario)


def test_a_save_is_one_request_and_reports_are_rare(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(hf: Any) -> None:
        lease = (await joined(hf)).owned[0]
        await go(lease.load())
        await go(hf.clock.advance(6))
        requests = record_requests(hf, monkeypatch)
        await go(hf.clock.advance(60))
        assert ("enter", "savestats:p") not in requests  # an idle member has nothing new to say
        requests.clear()
        await go(lease.save(b"1"))
        assert requests == [("put", "partition:p/0")]
        for _ in range(40):
            await go(lease.save(b"1"))
            await go(hf.clock.advance(0.5))
        assert 4 <= requests.count(("put", "savestats:p")) <= 5
        # The assignment's lock would wake every member, and a listing would cost more in a larger set.
        assert not {("enter", "assign:p"), ("put", "partitions:p"), ("read", "savestats:p")} & set(requests)

    api.run(scenario)


@pytest.mark.slow
def test_a_large_set_publishes_at_a_limited_rate(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(hf: Any) -> None:
        shares = [await go(hf.other().partitions("p", 48).join()) for _ in range(48)]
        await go(hf.clock.advance(30))
        requests = record_requests(hf, monkeypatch)
        for _ in range(15):
            for share in shares:
                await go(next(iter(share.owned.values())).save(b"1"))
            await go(hf.clock.advance(2))
        assert 48 <= requests.count(("put", "savestats:p")) <= 3 * 48
        assert ("read", "savestats:p") not in requests

    Api("aio").run(scenario)


def test_the_reports_of_former_members_are_deleted(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        first, dying = hf.other(), hf.other()
        oldest = await joined(first)
        await joined(dying)
        leaving = await joined(hf.other())
        await go(hf.clock.advance(12))
        assert len(await reports(hf)) == 3
        dying.session.abandon("it was killed")
        await go(leaving.leave())
        await go(hf.clock.advance(60))
        assert [*await reports(hf)] == [oldest.member_id]
        first.session.abandon("it was killed")
        await go(hf.clock.advance(60))
        successor = await joined(hf)
        await go(hf.clock.advance(6))
        assert [*await reports(hf)] == [successor.member_id]

    api.run(scenario)


def test_a_report_that_hangs_and_fails_disturbs_nobody(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    async def hang_and_fail(reporter: Any, *_: Any, **__: Any) -> bool:
        await reporter._session.runtime.sleep(20)
        raise Unavailable("no answer")

    async def scenario(hf: Any) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(SaveReporter, "_write", hang_and_fail)
            first = await joined(hf)
            await go(hf.clock.advance(6))
            second = await joined(hf.other())
            await go(hf.clock.advance(2))
            assert len(first.owned) == len(second.owned) > 0
        await go(hf.clock.advance(40))
        assert len(await reports(hf)) == 2

    api.run(scenario)


def test_a_report_with_further_fields_is_read_and_a_broken_one_is_not() -> None:
    assert SaveReport.load(b'{"saved_at": 5, "refused": 1, "later": true}') == SaveReport(5.0, 1)
    for broken in (b"", b"[]", b'{"saved_at": "x", "refused": 1}', b'{"saved_at": 1, "refused": 1, "given": "AA=="}'):
        assert SaveReport.load(broken) is None


@pytest.mark.live
@pytest.mark.slow
@pytest.mark.parametrize("engine", ["postgres", "zookeeper", "etcd"])
def test_reports_are_written_and_deleted_on_real_servers(
    engine: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(intervals, "SAVE_REPORT_S", 0.1)
    with holdfast.connect(request.getfixturevalue(f"{engine}_url")) as hf:
        shares = [hf.partitions("reported", 2).join() for _ in range(2)]
        cell = hf.cell("savestats:reported")
        eventually(lambda: len(cell.read(None).entries) == 2)
        shares[1].leave()
        eventually(lambda: [*cell.read(None).entries] == [shares[0].member_id])
