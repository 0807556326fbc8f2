"""The tasks of an event loop share one attempt to connect."""

import asyncio

import pytest

from holdfast.engines.common.connector import Connector
from holdfast.errors import Misuse, Unavailable


class Server:
    def __init__(self) -> None:
        self.connector = Connector[str]("Redis")
        self.attempts: asyncio.Queue[asyncio.Future[str]] = asyncio.Queue()

    async def attempt(self, timeout_s: float) -> str:
        outcome: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self.attempts.put_nowait(outcome)
        return await outcome

    def connect(self, timeout_s: float = 60.0) -> asyncio.Task[str]:
        return asyncio.create_task(self.connector.connect(self.attempt, "here", timeout_s))


def test_an_attempt_outlives_the_tasks_that_give_up() -> None:
    async def main() -> None:
        server = Server()
        cancelled, impatient, patient = server.connect(), server.connect(0.001), server.connect()
        attempt = await server.attempts.get()
        cancelled.cancel()
        with pytest.raises(Unavailable, match="no connection to Redis at here within"):
            await impatient
        attempt.set_result("connection")
        assert await patient == "connection"
        assert cancelled.cancelled()
        assert server.attempts.empty()

    asyncio.run(main())


def test_the_next_task_tries_again_after_a_failure() -> None:
    async def main() -> None:
        server = Server()
        for error in (Unavailable("refused"), TimeoutError()):
            waiting = server.connect()
            (await server.attempts.get()).set_exception(error)
            with pytest.raises(Unavailable):
                await waiting

    asyncio.run(main())


def test_closing_tells_the_waiting_tasks_and_does_not_cancel_them() -> None:
    async def main() -> None:
        server = Server()
        waiting = server.connect()
        await server.attempts.get()
        server.connector.close()
        with pytest.raises(Misuse, match="closed"):
            await waiting

    asyncio.run(main())


def test_an_attempt_that_the_application_cancels_may_be_repeated() -> None:
    """A program that cancels all tasks to shut down must still be able to release its locks."""

    async def main() -> None:
        server = Server()
        waiting = server.connect()
        (await server.attempts.get()).cancel()
        with pytest.raises(Unavailable):
            await waiting

    asyncio.run(main())
