"""Printing what the command of a job writes: whole for each run of the command, or in the order of the input."""

from __future__ import annotations

import contextlib
import os
import tempfile
import threading
from array import array
from collections.abc import Generator, Sequence

from .capturing import STDERR, STDOUT, CapturedOutput, CapturedStream, cannot_keep, copy, write
from .items import JobItem
from .job_input import JobInput

MOST_LATE = 20
"""How many outputs are kept open because processes that a command has left behind may still write to them."""

FILES_PER_WORKER, FILES = 12, 200
"""How many files each worker needs while it starts a command, and how many all else needs, at most."""

CLEAR_LINE = b"\r\033[2K"


class OutputPrinter:
    """Prints the output of each run of a job's command when the command has ended, so that no two outputs mix.

    With ``has_bar``, the last line of the terminal is a progress bar, which is cleared first.
    """

    def __init__(self, has_bar: bool = False) -> None:
        self._lock = threading.Lock()
        self._has_bar = has_bar
        self._late: list[CapturedOutput] = []

    @contextlib.contextmanager
    def capturing(self) -> Generator[CapturedOutput]:
        """Yield pipes for the output of one command. They are closed after the ``with`` block, unless more may come."""
        output = CapturedOutput()
        try:
            yield output
        finally:
            with self._lock:
                if output not in self._late:
                    output.close()

    def show(self, output: CapturedOutput, items: Sequence[JobItem], *, is_last: bool) -> None:
        """Print the output of a command that ran for some items.

        ``is_last`` is False if the same items are tried again. What processes in the background write later is printed
        at the end. Raises OSError if the output cannot be written.
        """
        is_late = output.settle()
        with self._lock:
            if self._has_bar:
                os.write(STDERR, CLEAR_LINE)
            output.stderr.print(STDERR)
            self._show(output.stdout, items, is_last)
            if is_late:
                self._late.append(output)
                if len(self._late) > MOST_LATE:
                    self._end(self._late.pop(0))

    def _show(self, stdout: CapturedStream, items: Sequence[JobItem], is_last: bool) -> None:
        stdout.print(STDOUT)

    def _end(self, output: CapturedOutput) -> None:
        with contextlib.closing(output):
            output.print_rest()

    def finish(self) -> None:
        """Print what was held back, and what has come late."""
        with self._lock:
            while self._late:
                self._end(self._late.pop(0))


class OrderedPrinter(OutputPrinter):
    """Prints the outputs of the command in the order of the input.

    An output is held back in a temporary file until the items before it are done here. What then still has a gap before
    it, since other members ran those items, is printed at the end. Of an item that is tried again, only the last
    output is printed. Each command must run for one item only.
    """

    def __init__(self, given: JobInput, has_bar: bool = False) -> None:
        super().__init__(has_bar)
        self._given = given
        self._held = tempfile.TemporaryFile("a+b", buffering=0)  # noqa: SIM115 - it is open as long as this object lives
        self._size = 0
        # By position in the input: where the output begins in the file, and its size, which is -1 if there is none yet.
        self._starts, self._sizes = array("q"), array("q")
        self._others: list[tuple[int, int]] = []  # the outputs of items that this member was not given
        self._next = 0

    def _show(self, stdout: CapturedStream, items: Sequence[JobItem], is_last: bool) -> None:
        if is_last:
            start = self._size
            try:
                stdout.print(self._held.fileno())
            except OSError as error:
                raise cannot_keep(error) from error
            (item,) = items
            self._place(start, stdout.printed, item.id)

    def hold(self, output: bytes, id: str) -> None:
        """Print the output for the item with this id when it is its turn."""
        with self._lock:
            start = self._size
            write(self._held.fileno(), output)
            self._place(start, len(output), id)

    def _place(self, start: int, size: int, id: str) -> None:
        """Note which item has the output that was just appended to the file, and print all whose turn has come."""
        self._size += size
        position = self._given.position(id)
        missing = 0 if position is None else position + 1 - len(self._sizes)
        if missing > 0:
            self._starts.extend([0] * missing)
            self._sizes.extend([-1] * missing)
        if not self._given:
            self._print(start, size)  # a member without items has no order to keep
            return
        if position is None or self._sizes[position] >= 0:
            # The item is another member's, or it ran once more because its first completion was not recorded.
            self._others.append((start, size))
            return
        self._starts[position], self._sizes[position] = start, size
        while self._next < len(self._sizes) and self._sizes[self._next] >= 0:
            self._print(self._starts[self._next], self._sizes[self._next])
            self._next += 1

    def _print(self, start: int, size: int) -> None:
        if size > 0:
            copy(self._held, start, start + size, STDOUT)

    def finish(self) -> None:
        with self._lock:
            for position in range(self._next, len(self._sizes)):
                self._print(self._starts[position], self._sizes[position])
            for start, size in self._others:
                self._print(start, size)
            self._held.close()
        super().finish()


def allow_files(workers: int) -> None:
    """Raise this process's limit of open files, if that is needed and allowed, so that each worker can have some."""
    if os.name != "nt":
        import resource

        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = workers * FILES_PER_WORKER + FILES
        if soft != resource.RLIM_INFINITY and soft < wanted:
            limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
