"""Wherever a signal handler's exception ends a request, it reaches the caller, and no reply goes to another request."""

import asyncio
import contextlib
import gc
import itertools
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast import Unavailable
from holdfast.engines import engine_for
from holdfast.model import Claim, Turnstile
from tests.support.interruption_points import SignalAt
from tests.support.signal_handlers import OURS

pytestmark = [
    pytest.mark.live,
    # A connection that an interruption drops between two steps is closed by the garbage collector.
    pytest.mark.filterwarnings("ignore::ResourceWarning"),
]

PATIENCE_S = 60.0

KINDS = (
    TimeoutError,
    *(pytest.param(kind, marks=pytest.mark.slow) for kind in (KeyboardInterrupt, BlockingIOError, Unavailable)),
)
"""What looks like a socket's timeout, Ctrl-C, and what looks like a socket that is not ready or holdfast's error."""

POOLED = ("redis", "sentinel", "cluster", "quorum", "postgres", "pgbouncer", "etcd", "mysql", "kubernetes", "consul")

TRANSPORT = (
    str(Path(OURS, "_transport")),
    str(Path(OURS, "store", "transport")),
    *(
        str(path)
        for name in ("*links", "*connection", "*calls", "wakeup_locks")
        for path in Path(OURS).rglob(f"{name}.py")
    ),
    str(Path(OURS, "engines", "document", "stores")),
)
"""The code that has a connection in its hands."""


@pytest.fixture(autouse=True)
def collected() -> Iterator[None]:
    yield
    gc.collect()


def interrupt_everywhere(
    kind: type[BaseException], ask: Callable[[], object], check: Callable[[str], None], within: tuple[str, ...]
) -> None:
    """Interrupt ``ask`` at each of its places in turn. ``check`` gets the place, and makes other requests."""

    def handler() -> None:
        raise kind("from the handler")

    check("before any interruption")
    for number in itertools.count():
        caught = None
        try:
            with SignalAt(number, handler, within) as signal:
                ask()
        except kind as error:
            caught = error
        if not signal.where:
            assert caught is None
            assert number > 5
            return
        assert "from the handler" in str(caught), signal.where
        check(signal.where)


class Queues:
    """Three queues of an engine, which a reply tells apart by the one claim that each has."""

    def __init__(self, url: str) -> None:
        self.engine = engine_for(url)
        self.ttl_s = 30.0 if url.startswith("zookeeper") else 600.0  # there, the session keeps the claims
        self.turnstiles = [Turnstile("lock", name, 1) for name in "abc"]

    def entries(self) -> list[Any]:
        return [self.engine.enter(one, Claim(one.name, 1, self.ttl_s), nowait=False) for one in self.turnstiles]

    def look(self, number: int) -> Any:
        return self.engine.look(self.turnstiles[number])


def ids(snapshot: Any) -> list[str]:
    return [claim.id for claim in snapshot.claims]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("engine", [*POOLED, "zookeeper"])
def test_no_thread_gets_the_reply_to_an_interrupted_request(
    engine: str, kind: type[BaseException], request: pytest.FixtureRequest
) -> None:
    queues = Queues(request.getfixturevalue(f"{engine}_url"))
    with contextlib.closing(queues.engine.blocking_link()) as link:
        for entry in queues.entries():
            link.call(entry, PATIENCE_S)

        def check(where: str) -> None:
            assert [ids(link.call(queues.look(number), PATIENCE_S)) for number in (1, 2)] == [["b"], ["c"]], where

        interrupt_everywhere(kind, lambda: link.call(queues.look(0), PATIENCE_S), check, TRANSPORT)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [KeyboardInterrupt, Unavailable])
def test_no_thread_gets_the_result_of_an_interrupted_wait_for_a_wakeup_lock(
    kind: type[BaseException], postgres_url: str
) -> None:
    queues, numbers = Queues(postgres_url), itertools.count()
    links: list[Any] = [queues.engine.blocking_link()]
    for entry in queues.entries():
        links[0].call(entry, PATIENCE_S)

    def wait_and_leave() -> None:
        claim = Claim(f"waiter-{next(numbers)}", 1, queues.ttl_s)
        links[0].call(queues.engine.enter(queues.turnstiles[0], claim, nowait=False), PATIENCE_S)
        links[0].call(queues.engine.leave(queues.turnstiles[0], claim.id, False), PATIENCE_S)

    def check(where: str) -> None:
        with contextlib.closing(links.pop()) as link:
            assert [ids(link.call(queues.look(number), PATIENCE_S)) for number in (1, 2)] == [["b"], ["c"]], where
        links.append(queues.engine.blocking_link())  # a link waits on only one wakeup lock at a time
        links[0].call(queues.engine.ping(), PATIENCE_S)
        links[0].reading.begin(None)  # only a thread that has waited before does so

    interrupt_everywhere(kind, wait_and_leave, check, TRANSPORT)
    links[0].close()


@pytest.mark.parametrize("kind", KINDS)
def test_no_thread_gets_the_reply_to_an_interrupted_request_of_a_store(
    kind: type[BaseException], quorum_session: Any
) -> None:
    quorum_session.reset()
    nodes = [server.url for server in quorum_session.servers[:3]]
    with holdfast.ShardedStore(nodes, within_s=PATIENCE_S, try_s=PATIENCE_S) as store:
        for key in "abc":
            store.set(key, key.encode())

        def check(where: str) -> None:
            assert [store.get("b"), store.get("c")] == [b"b", b"c"], where

        interrupt_everywhere(kind, lambda: store.get("a"), check, TRANSPORT)


@pytest.mark.parametrize("kind", [SystemExit, TimeoutError])
@pytest.mark.parametrize("engine", ["redis", "quorum", "postgres", "etcd", "zookeeper"])
def test_no_task_gets_the_reply_to_an_interrupted_request(
    engine: str, kind: type[BaseException], request: pytest.FixtureRequest
) -> None:
    """The exception may come in a callback of the loop, and so never reach the task. The loop is then run again."""
    queues = Queues(request.getfixturevalue(f"{engine}_url"))
    within = (*TRANSPORT, asyncio.selector_events.__file__)

    def handler() -> None:
        raise kind

    async def opened() -> Any:
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: None)
        link = queues.engine.async_link()
        for entry in queues.entries():
            await link.call(entry, PATIENCE_S)
        return link

    async def found(number: int) -> list[str]:
        """Ask again after an error, as a client does: this may be the request that shows a connection to be spoilt."""
        for timeout_s in (1, 2, 4, 8, 16):
            with contextlib.suppress(holdfast.OutcomeUnknown, Unavailable):
                return ids(await link.call(queues.look(number), timeout_s))
        return ids(await link.call(queues.look(number), PATIENCE_S))

    with asyncio.Runner() as runner:
        link, loop = runner.run(opened()), runner.get_loop()
        for number in itertools.count():
            asking = loop.create_task(found(0))
            with contextlib.suppress(kind), SignalAt(number, handler, within) as signal:
                while not asking.done() and not signal.where:
                    loop.stop()
                    loop.run_forever()
            asking.cancel()
            assert [runner.run(found(1)), runner.run(found(2))] == [["b"], ["c"]], signal.where
            if not signal.where:
                break
        runner.run(link.close())
    assert number > 5
