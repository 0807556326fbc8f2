"""The renewer runs whenever it is needed, and for no longer than its client can be used."""

import asyncio
import gc
import threading
import weakref
from typing import Any

import pytest

import holdfast
from holdfast import testing
from holdfast._runtime.threads import ThreadMailbox
from holdfast.lab.servers import eventually
from holdfast.model import NEVER_S, Signal
from tests.support.own_threads import watch_own_threads


@pytest.mark.parametrize("has_begun", [False, True])
def test_a_lease_is_renewed_after_all_tasks_were_cancelled(has_begun: bool) -> None:
    async def main() -> None:
        async with testing.aio_client() as hf:
            earlier = await hf.lock("earlier").acquire()
            if has_begun:
                await hf.clock.advance(6)
            tasks = asyncio.all_tasks() - {asyncio.current_task()}
            assert [task.cancel() for task in tasks] == [True]
            await asyncio.gather(*tasks, return_exceptions=True)
            later = await hf.lock("later").acquire()
            await hf.clock.advance(60)
            assert (earlier.state, later.state) == ("HELD", "HELD")

    asyncio.run(main())


@pytest.mark.parametrize("call", ["acquire", "wake"])
def test_ctrl_c_while_an_idle_renewer_is_woken_does_not_leave_it_asleep(
    call: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with holdfast.connect("memory://") as hf:
        registry = hf.session.registry
        renewer = hf.session.renewer
        hf.lock("first", ttl_s=0.1, renew=False).acquire()
        eventually(lambda: not registry.claim_states and not registry.unreleased and renewer._wake_at == NEVER_S)
        post = ThreadMailbox.post

        def interrupt_once(mailbox: ThreadMailbox, signal: Signal) -> None:
            if mailbox is renewer._mailbox and threading.current_thread() is caller:
                monkeypatch.undo()
                raise KeyboardInterrupt
            post(mailbox, signal)

        caller = threading.current_thread()
        monkeypatch.setattr(ThreadMailbox, "post", interrupt_once)
        with pytest.raises(KeyboardInterrupt):
            hf.lock("interrupted", ttl_s=0.3).acquire() if call == "acquire" else renewer.wake()
        lost = threading.Event()
        hf.lock("later", ttl_s=0.5, renew=False).acquire().on_lost(lost.set)
        eventually(lost.is_set)


def test_a_dropped_client_ends_its_threads_but_only_once_it_holds_nothing(monkeypatch) -> None:
    own_threads, other = watch_own_threads(monkeypatch), holdfast.connect("memory://dropped")
    hf = holdfast.connect("memory://dropped")
    lease, known = weakref.ref(hf.lock("x").acquire()), weakref.ref(hf.session)
    hf.session.runtime.link.listen(*hf.session._receivers, 1.0)
    (renewer,) = own_threads()
    del hf
    gc.collect()
    assert other.lock("x").try_acquire() is None
    lease().release()
    eventually(lambda: gc.collect() >= 0 and known() is None and not renewer.is_alive())
    other.close()


def test_a_dropped_client_ends_its_tasks() -> None:
    async def main() -> None:
        hf: Any = holdfast.aio.connect("memory://")
        async with hf.lock("x"):
            await asyncio.sleep(0)
        (renewer,) = asyncio.all_tasks() - {asyncio.current_task()}
        del hf
        gc.collect()
        await asyncio.wait([renewer], timeout=60)
        assert renewer.done()
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    asyncio.run(main())


@pytest.mark.parametrize("option", ["sticky", "reentrant"])
def test_renewals_begin_again_also_with_a_lock_that_needs_no_request(option: str) -> None:
    async def main() -> None:
        async with testing.aio_client() as hf:
            lock = hf.lock("x", **{option: True})
            first = await lock.acquire()
            if option == "sticky":
                await first.release()
            for task in (tasks := asyncio.all_tasks() - {asyncio.current_task()}):
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            async with lock as lease:
                await hf.clock.advance(60)
                assert lease.state == "HELD"

    asyncio.run(main())
