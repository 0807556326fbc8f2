"""Prints the output of the commands that a batch job runs in parallel, without mixing it up.

Each command's output is printed in one piece. `OutputPrinter` prints it as soon as the command ends. `OrderedPrinter`
holds it back, to print the outputs in the order of the input items.
"""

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
"""A finished command may leave background processes that still print, so its output stays open. This is the maximum
number of such outputs. Beyond it, the oldest one is printed and closed.
"""

FILES_PER_WORKER, FILES = 12, 200
"""Upper estimates of the file descriptors that a batch job needs. Each worker thread needs `FILES_PER_WORKER` while it
starts a command. The rest of the process needs `FILES`.
"""

CLEAR_LINE = b"\r\033[2K"


class OutputPrinter:
    """A printer for the output of a batch job's commands. It prints each command's output in one piece when the command
    has ended, so that parallel commands do not mix their output.

    ``has_bar`` says that the terminal's last line shows a progress bar, which must be cleared before printing.
    """

    def __init__(self, has_bar: bool = False) -> None:
        self._lock = threading.Lock()
        self._has_bar = has_bar
        self._late: list[CapturedOutput] = []

    @contextlib.contextmanager
    def capturing(self) -> Generator[CapturedOutput]:
        """Provide pipes that capture one command's output during a ``with`` block. They are closed afterwards, unless
        processes that the command started may still write to them.
        """
        output = CapturedOutput()
        try:
            yield output
        finally:
            with self._lock:
                if output not in self._late:
                    output.close()

    def show(self, output: CapturedOutput, items: Sequence[JobItem], *, is_last: bool) -> None:
        """Print the captured ``output`` of a subprocess that has ended. If it left children running, their further
        output is printed later. Raises OSError if the output cannot be written.

        The other arguments matter only to the subclass that prints in input order. ``items`` are the input lines that
        the subprocess handled. ``is_last`` is False if they will be retried.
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
        """Print all subprocess output that has not been printed yet, at the end of a batch job. This includes late
        output from children that a subprocess left running.
        """
        with self._lock:
            while self._late:
                self._end(self._late.pop(0))


class OrderedPrinter(OutputPrinter):
    """A printer that shows the outputs of parallel subprocesses in input order, like ``parallel --keep-order``.

    Each subprocess must handle exactly one input line. If a line is retried, only its last output is printed.

    Outputs wait for their turn in a temporary file. Call `finish` at the end to print any that are still waiting.
    """

    def __init__(self, given: JobInput, has_bar: bool = False) -> None:
        super().__init__(has_bar)
        self._given = given
        self._held = tempfile.TemporaryFile("a+b", buffering=0)  # noqa: SIM115 - it is open as long as this object lives
        self._size = 0
        # These arrays locate each item's output in the temporary file, by offset and size. The index is the item's
        # position in the input. A size of -1 means that the output has not arrived yet.
        self._starts, self._sizes = array("q"), array("q")
        # This list holds the (offset, size) of each buffered output that will be printed at the very end.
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
        """Store the ``output`` for one input line of a batch job, and print it after the outputs for all earlier lines.
        ``id`` identifies the line.
        """
        with self._lock:
            start = self._size
            write(self._held.fileno(), output)
            self._place(start, len(output), id)

    def _place(self, start: int, size: int, id: str) -> None:
        """Record where the output for the input line ``id`` is buffered: ``size`` bytes at the file offset ``start``.

        Then print as many buffered outputs as possible while keeping them in input order.
        """
        self._size += size
        position = self._given.position(id)
        missing = 0 if position is None else position + 1 - len(self._sizes)
        if missing > 0:
            self._starts.extend([0] * missing)
            self._sizes.extend([-1] * missing)
        if not self._given:
            # The input list is empty, so there is no order to keep. Print right away.
            self._print(start, size)
            return
        if position is None or self._sizes[position] >= 0:
            # This output has no place in the input order: its line is not in this process's input, or already has an
            # output. So print it at the end.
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
    """Raise this process's soft limit on open files, as far as the hard limit allows, if it is too low to run
    ``workers`` commands at once.
    """
    if os.name != "nt":
        import resource

        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = workers * FILES_PER_WORKER + FILES
        if soft != resource.RLIM_INFINITY and soft < wanted:
            limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
