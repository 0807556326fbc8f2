"""How the links carry out steps, and what they pass on to the backend."""

import asyncio
import threading
from typing import Any
from unittest.mock import Mock, call

import pytest

from holdfast.engines.document import following, links
from holdfast.engines.document.following import Following
from holdfast.engines.document.links import AsyncDocumentLink, DocumentLink, call_backend
from holdfast.engines.document.names import key_of
from holdfast.engines.document.steps import LEAST_CALL_S, Alarm, Call, Sleep, Step, Steps, Wait
from holdfast.engines.document.store import Throttled
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.model import NEVER_S, Request, Turnstile
from tests.support.document_rig import KEY, LOCK, has_rung


def doing(*steps: Step) -> Request[Any]:
    def body(*_: object) -> Steps[Any]:
        reply = None
        for step in steps:
            reply = yield step
        return reply

    return Request("test", body)


@pytest.mark.parametrize(
    ("method", "error", "kind"),
    [("read", OSError(), Unavailable), ("delete", OSError(), OutcomeUnknown), ("write", Throttled(), Throttled)],
)
def test_a_broken_connection_leaves_only_a_write_unknown(method: str, error: Exception, kind: type) -> None:
    backend = Mock()
    getattr(backend, method).side_effect = error
    assert type(call_backend(backend, Call(method, (), 1))) is kind


@pytest.mark.parametrize("is_reentrant", [False, True])
def test_only_the_main_thread_leaves_a_backend_that_is_not_reentrant_to_another(is_reentrant: bool) -> None:
    backend = Mock(is_reentrant=is_reentrant, time=lambda _: threading.get_ident())

    def stays() -> bool:
        return call_backend(backend, Call("time", (), 1)) == threading.get_ident()

    assert stays() == is_reentrant
    assert asyncio.run(asyncio.to_thread(stays))


def test_only_a_call_inside_another_may_not_wait() -> None:
    link = DocumentLink(backend := MemoryStore(), "")
    alarm = Alarm()
    alarm.ring()
    backend.time = lambda _: link.call(doing(Wait(alarm, NEVER_S)), 1)  # type: ignore[assignment]
    assert link.call(doing(Call("time", (), 1)), 1) is False
    assert link.call(doing(Wait(Alarm(), 0), Wait(alarm, NEVER_S)), 1) is True


def test_a_batch_shares_one_timeout_and_returns_each_error(monkeypatch: pytest.MonkeyPatch) -> None:
    link = DocumentLink(MemoryStore(), "")
    monkeypatch.setattr(links, "AT_ONCE", 1)
    monkeypatch.setattr(links, "clock", Mock(now=Mock(side_effect=[100, 101, 105, 109])))
    replies = [1, Unavailable("down"), 3]
    link.call = calls = Mock(side_effect=replies)  # type: ignore[method-assign]
    assert link.call_many([doing()] * 3, 8) == replies
    assert [made.args[1] for made in calls.mock_calls] == [7, 3, LEAST_CALL_S]


@pytest.mark.parametrize("is_async", [False, True])
def test_an_asyncio_link_uses_what_the_backend_offers_and_closes_all_of_it(is_async: bool) -> None:
    class Backend(MemoryStore):
        advisory_locks = Mock()
        watch = Mock()
        close = Mock()
        abandon = Mock()

    async def read_async(key: str, timeout_s: float) -> str:
        return "awaited"

    async def use() -> None:
        backend: Any = Backend()
        if is_async:
            backend.read_async = read_async
        link = AsyncDocumentLink(backend, "")
        assert (link._link.operations.client.observed.waker is None) == is_async
        parents_inbox = link.inbox
        link.abandon()
        assert link.inbox != parents_inbox
        alarm = Alarm()
        asyncio.get_running_loop().call_later(0.01, alarm.ring)
        request = doing(Sleep(0), Call("time", (), 1), Wait(alarm, 600), Call("read", ("k",), 1))
        assert await link.call_many([request], 600) == ["awaited" if is_async else None]
        assert has_rung(alarm)
        await link.watch(LOCK, 600)
        await link.unwatch(LOCK)
        await link.close()
        assert backend.watch().mock_calls == [call.follow(KEY), call.unfollow(KEY), call.close()]
        assert backend.close.call_count == backend.abandon.call_count == 1
        assert link._link.operations.is_closed
        assert link._link._advisory_waits._is_closed

    asyncio.run(use())


def test_events_are_handled_for_followed_queues_and_the_last_that_were_left(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(following, "LEFT_KEPT", 1)
    backend = Mock()
    receive = Mock()
    follower = Following(backend, "", receive)
    locks = {name: Turnstile("lock", name, 1) for name in "abcd"}
    for name in "abc":
        follower.follow(locks[name])
    for name in "abd":
        follower.unfollow(locks[name])
    for lock in locks.values():
        backend.watch.call_args.args[0](key_of("queue", "", lock.address), None)
    assert receive.mock_calls == [call(locks["b"], None), call(locks["c"], None)]
    follower.rest(LOCK, 2)
    backend.watch().rest.assert_called_once_with(KEY, 2)
