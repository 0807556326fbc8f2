"""The stream of a member's events."""

from typing import Any

import pytest

from holdfast import Misuse
from holdfast.core.partitions.share import ShareBase
from tests.core.partitions.test_membership import joined
from tests.support.apis import Api, go


def test_events_that_begin_just_as_a_partition_arrives_report_it_once(monkeypatch: pytest.MonkeyPatch) -> None:
    handle_admission = ShareBase._handle_admission

    async def then_begin(self: Any, *args: Any) -> None:
        await handle_admission(self, *args)
        self.start_stream()

    async def scenario(hf: Any) -> None:
        first = await hf.other().partitions("log", 2).join(revoke_timeout_s=30)
        await anext(events := first.events())  # it reads no more, so the next member has to wait
        share = await hf.partitions("log", 2).join()
        await hf.clock.advance(10)
        assert not share.owned
        monkeypatch.setattr(ShareBase, "_handle_admission", then_begin)
        await hf.clock.advance(30)
        assert [event.partition async for event in share.events(timeout_s=0)] == list(share.owned) != []
        await events.aclose()

    Api("aio").run(scenario)


def test_events_begin_with_what_is_ours_and_a_hand_over_waits_for_the_next_to_be_asked_for(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        first = await joined(hf, count=4)

        async def read() -> Any:
            events = first.events(timeout_s=0.0)
            event = next(events, None) if api.name == "sync" else await anext(events, None)
            await go(hf.clock.advance(1))
            return event

        assert await read() is None, "it began just now"
        got = [await read() for _ in range(4)]
        assert [(event.kind, event.partition) for event in got] == [("ASSIGNED", n) for n in range(4)]
        assert await read() is None
        second = await joined(hf.other(), count=4)
        assert len(second.owned) == 0
        revoked = await read()
        assert (revoked.kind, revoked.partition, revoked.lease.state) == ("REVOKED", 2, "HELD")
        assert len(second.owned) == 0, "nothing goes before the consumer has let go of it"
        assert (await read()).partition == 3
        assert set(second.owned) == {2}
        await read()
        assert set(second.owned) == {2, 3}

    api.run(scenario)


def test_a_reader_of_events_releases_all_partitions_when_it_leaves(api: Api, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(hf: Any) -> None:
        share = await joined(hf, count=4)
        event: Any = None
        for _ in range(2):
            events = share.events(timeout_s=0.0)
            event = next(events, None) if api.name == "sync" else await anext(events, None)
            await go(hf.clock.advance(1))
        assert event.kind == "ASSIGNED", "one is being worked on, and three are not read yet"
        await go(share.leave())
        assert await go(hf.partitions("p", 4).owners()) == {}
        assert "the application did not give it up" not in caplog.text

    api.run(scenario)


def test_a_share_has_callbacks_or_a_stream(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        share = await joined(hf, on_revoked=lambda partition: None)
        events = share.events()
        with pytest.raises(Misuse, match="cannot be used together"):
            await go(next(events) if api.name == "sync" else anext(events))

    api.run(scenario)
