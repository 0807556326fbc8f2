"""The block of `Election.running` and `Partitions.running` in the asyncio API."""

from collections.abc import Callable

from ..core.supervision import WorkSupervisor
from .lifetime import shield


class RunningBlock:
    """Starts a supervisor, and stops it at the block's end. As a generator, it would stop it if it were collected."""

    def __init__(self, new_supervisor: Callable[[], WorkSupervisor]) -> None:
        self._new_supervisor = new_supervisor
        self._supervisors: list[WorkSupervisor] = []

    async def __aenter__(self) -> None:
        supervisor = self._new_supervisor()
        await supervisor.check_engine()
        self._supervisors.append(supervisor)
        supervisor.start()

    async def __aexit__(self, *error: object) -> None:
        with shield():
            await self._supervisors.pop().stop()
