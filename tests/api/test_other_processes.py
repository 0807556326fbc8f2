"""Clients, locks and stores can be passed to other processes and used in subinterpreters."""

import copy
import dataclasses
import multiprocessing
import pickle
import sys
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast import DistributedLock, Misuse, ShardedStore, Unsupported, aio
from holdfast.hooks import log_events


def use_arguments(lock: Any, taken: Any, store: Any, results: Any) -> None:
    """Run in a process that multiprocessing has started."""
    with lock as lease:
        results.put((lease.name, taken.try_acquire() is None, store.get("greeting")))
    store.set("greeting", b"from the child")


@pytest.mark.skipif("forkserver" not in multiprocessing.get_all_start_methods(), reason="this system has no fork")
def test_a_process_takes_clients_locks_and_stores_as_arguments(sqlite_url: str, tmp_path: Path) -> None:
    processes = multiprocessing.get_context("forkserver")  # the default
    results = processes.Queue()
    nodes = [f"sqlite:///{tmp_path}/node{number}.db" for number in range(3)]
    with holdfast.connect(sqlite_url) as client, ShardedStore(nodes) as store, client.lock("taken"):
        store.set("greeting", b"from the parent")
        arguments = (client.lock("free"), client.lock("taken"), store, results)
        child = processes.Process(target=use_arguments, args=arguments)
        child.start()
        assert results.get(timeout=100) == ("free", True, b"from the parent")
        child.join()
        assert child.exitcode == 0
        assert store.get("greeting") == b"from the child"


@pytest.mark.parametrize("connect", [holdfast.connect, aio.connect])
def test_all_that_a_client_makes_can_be_pickled(connect: Any, sqlite_url: str) -> None:
    client = connect(sqlite_url, namespace="billing", hooks=[log_events], owner="me")
    made = [
        client,
        client.lock("x", ttl_s=7.0, payload=b"p"),
        client.rwlock("x").write,
        client.semaphore("x", 3),
        client.cell("x"),
        client.group("x"),
        client.election("x"),
        client.partitions("x", 4),
    ]
    restored = pickle.loads(pickle.dumps(made))
    assert [type(one) for one in restored] == [type(one) for one in made]
    assert restored[1]._spec == made[1]._spec
    assert restored[0]._owner == "me"
    assert restored[0]._hooks == (log_events,)
    assert pickle.loads(pickle.dumps(made[1]))._client is restored[0]  # each task of a pool finds it connected


def test_a_restored_client_that_was_closed_is_replaced(sqlite_url: str) -> None:
    data = pickle.dumps(holdfast.connect(sqlite_url))
    with pickle.loads(data) as first:
        first.ping()
    with pickle.loads(data) as second:
        assert second is not first
        second.ping()


def test_what_no_other_process_could_use_is_refused_with_the_reason(sqlite_url: str) -> None:
    client = holdfast.connect(sqlite_url)
    lease = client.lock("x").acquire()
    with pytest.raises(Misuse, match=r"lock:x belongs to .* lease\.detach\(\)"):
        pickle.dumps(lease)
    client.close()
    with pytest.raises(Misuse, match="was closed"):
        pickle.dumps(client)
    with pytest.raises(Misuse, match="module-level functions"):
        pickle.dumps(holdfast.connect(sqlite_url, hooks=[lambda event: None]))
    with pytest.raises(Unsupported, match="this process alone"):
        pickle.dumps(holdfast.connect("memory://"))


@dataclasses.dataclass
class Service:
    """What programs keep their clients in."""

    made: list[Any]


@pytest.mark.parametrize("connect", [holdfast.connect, aio.connect])
@pytest.mark.parametrize("url", ["memory://", "sqlite_url"])
def test_copies_of_what_a_client_makes_use_the_same_client(
    connect: Any, url: str, request: pytest.FixtureRequest
) -> None:
    client = connect(url if "://" in url else request.getfixturevalue(url))
    service = Service([client, client.lock("x"), client.cell("x"), client.election("x"), client.rwlock("x")])
    for copied in (copy.copy(service), copy.deepcopy(service), Service(**dataclasses.asdict(service))):
        assert copied.made[0] is client
        assert [type(one) for one in copied.made] == [type(one) for one in service.made]
        assert {one._client for one in copied.made[1:]} == {client}


def test_what_belongs_to_a_connection_is_copied_as_itself_and_is_no_argument_for_another_process(
    sqlite_url: str,
) -> None:
    with holdfast.connect(sqlite_url) as client, client.lock("x") as lease, client.group("x").health() as health:
        cell = client.cell("x").open(lease)
        assert copy.deepcopy([lease, cell, health]) == [lease, cell, health]
        for one in (cell, health):
            with pytest.raises(Misuse, match="pass the client"):
                pickle.dumps(one)


def test_the_lock_of_tutorials_travels_without_its_lease(sqlite_url: str) -> None:
    lock = DistributedLock("x", sqlite_url)
    assert lock.acquire()
    restored = pickle.loads(pickle.dumps(lock))
    assert restored.acquire() is False
    assert restored.release() is False
    assert lock.release()
    assert restored.acquire()
    assert restored.release()


def test_a_subinterpreter_has_the_asyncio_api_and_is_refused_the_blocking_one_before_it_takes_a_lock(
    sqlite_url: str,
) -> None:
    from concurrent import interpreters

    inner = interpreters.create()
    inner.exec(
        f"""if True:
            import asyncio, sys
            sys.path[:] = {sys.path!r}
            import holdfast
            from holdfast import aio

            async def wait_for_each_other():
                async with aio.connect({sqlite_url!r}) as client:
                    async def use():
                        async with client.lock("x"):
                            await asyncio.sleep(0)
                    await asyncio.gather(use(), use())

            # Windows' default loop does not start in a subinterpreter.
            asyncio.run(wait_for_each_other(), loop_factory=asyncio.SelectorEventLoop)
            try:
                holdfast.connect({sqlite_url!r}).lock("x").acquire()
            except holdfast.Unsupported as error:
                assert "use the main interpreter" in str(error), error
            else:
                raise AssertionError("the lock was acquired")
            """
    )
    inner.close()
    with holdfast.connect(sqlite_url) as client:
        lease = client.lock("x").try_acquire()
        assert lease is not None
