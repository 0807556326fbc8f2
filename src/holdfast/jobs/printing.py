"""Prints the output of each of a job's commands in one piece: when it ends, or in the order of the input."""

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
"""How many outputs stay open for background processes of finished commands. Beyond that, the oldest is ended."""

FILES_PER_WORKER, FILES = 12, 200
"""Upper estimates of the descriptors that a thread needs to start a command, and that the rest of the process needs."""

CLEAR_LINE = b"\r\033[2K"


class OutputPrinter:
    """Prints each command's output when it ends. ``has_bar`` says that a progress bar must be cleared first."""

    def __init__(self, has_bar: bool = False) -> None:
        self._lock = threading.Lock()
        self._has_bar = has_bar
        self._late: list[CapturedOutput] = []

    @contextlib.contextmanager
    def capturing(self) -> Generator[CapturedOutput]:
        """Capture one command's output. The pipes are closed afterwards, unless its children may still write."""
        output = CapturedOutput()
        try:
            yield output
        finally:
            with self._lock:
                if output not in self._late:
                    output.close()

    def show(self, output: CapturedOutput, items: Sequence[JobItem], *, is_last: bool) -> None:
        """Print the output of a command that has ended; that of its remaining children follows later.

        ``is_last`` is False if ``items`` will be retried. Raises `OSError` if the output cannot be written.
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
        """Print all remaining output, at the end of the job."""
        with self._lock:
            while self._late:
                self._end(self._late.pop(0))


class OrderedPrinter(OutputPrinter):
    """Prints outputs in input order, like ``parallel --keep-order``.

    Each command must have exactly one item. Of several tries, only the last is printed. Outputs wait in a temporary
    file, and `finish` prints those that are left.
    """

    def __init__(self, given: JobInput, has_bar: bool = False) -> None:
        super().__init__(has_bar)
        self._given = given
        self._held = tempfile.TemporaryFile("a+b", buffering=0)  # noqa: SIM115 - it is open as long as this object lives
        self._size = 0
        # Where each output is in the file, by the item's position. A size of -1 means that it has not arrived.
        self._starts, self._sizes = array("q"), array("q")
        # (offset, size) of the outputs that are printed at the very end.
        self._others: list[tuple[int, int]] = []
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
        """Print ``output`` for the item ``id`` when its turn comes."""
        with self._lock:
            start = self._size
            write(self._held.fileno(), output)
            self._place(start, len(output), id)

    def _place(self, start: int, size: int, id: str) -> None:
        self._size += size
        position = self._given.position(id)
        missing = 0 if position is None else position + 1 - len(self._sizes)
        if missing > 0:
            self._starts.extend([0] * missing)
            self._sizes.extend([-1] * missing)
        if not self._given:
            self._print(start, size)
            return
        if position is None or self._sizes[position] >= 0:
            # The item is not in this process's input, or already has an output.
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
    """Raise the soft limit on open files to what ``workers`` need, as far as the hard limit allows."""
    if os.name != "nt":
        import resource

        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = workers * FILES_PER_WORKER + FILES
        if soft != resource.RLIM_INFINITY and soft < wanted:
            limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
