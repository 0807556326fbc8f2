"""What `holdfast.aio` takes from asyncio or trio, for simulated tasks: a lock, and the cancellation of a block."""

from collections import deque

from .scheduler import Scheduler, Task, Wake, suspended


class Cancelled(BaseException):
    """Raised in an ``async with`` block whose lease was lost."""


class TaskLock:
    """A lock for the tasks of one simulated process, which get it in the order in which they asked."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._line: deque[Wake | None] = deque()  # the holder is first

    async def __aenter__(self) -> None:
        if not self._line:
            self._line.append(None)
            return
        wake = Wake(self._scheduler.task)
        self._line.append(wake)
        try:
            await suspended()
        except BaseException:
            self._leave(wake)
            raise

    async def __aexit__(self, *_: object) -> None:
        self._leave(self._line[0])

    def _leave(self, place: Wake | None) -> None:
        had_turn = self._line[0] is place
        self._line.remove(place)
        if had_turn and self._line and (following := self._line[0]) is not None:
            self._scheduler.at(self._scheduler.now, self._scheduler.task.process, following)


class BlockCanceller:
    """Cancels the task that created it, until that task leaves its block."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._task = scheduler.task
        self._armed = armed_in(self._task)
        self._armed.append(self)
        self._cancelled = Cancelled()

    def fire(self) -> None:
        if self in self._armed:
            self._task.interrupt(self._cancelled)

    def disarm(self, error: BaseException | None) -> bool:
        if self in self._armed:
            self._armed.remove(self)
        return error is self._cancelled


def armed_in(task: Task) -> list[BlockCanceller]:
    """Return the cancellers that may still cancel a task."""
    armed: list[BlockCanceller] = task.local_values.setdefault(BlockCanceller, [])
    return armed
