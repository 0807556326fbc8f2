"""Prints the output of each of a job's commands in one piece: when it ends, or in the order of the input."""

import contextlib
import os
import threading
from collections.abc import Callable, Generator
from functools import partial
from typing import IO

from .capturing import STDERR, STDOUT, CapturedOutput, OutputPart, cannot_keep, temporary_file, write
from .partitions import PrintTurn

MOST_LATE = 20
"""How many outputs stay open for background processes of finished commands. Beyond that, the oldest is ended."""

OPEN_MAX = 10240
"""The soft limit on open files that macOS accepts by default."""

FILES_PER_WORKER = 12
FILES = 200
"""Upper estimates of the descriptors that a thread needs to start a command, and that the rest of the process needs."""

type Aside = Callable[[int], contextlib.AbstractContextManager[object]]
"""Keeps the progress bar out of the way while output is written to a descriptor."""


class OutputPrinter:
    """Prints each command's output when it ends, or with ``keeps_order`` when its turn comes."""

    def __init__(self, aside: Aside | None = None, *, keeps_order: bool = False) -> None:
        self.keeps_order = keeps_order
        self._lock = threading.Lock()
        self._aside = aside
        self._held: IO[bytes] | None = None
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

    def show(self, output: CapturedOutput, *, counts: bool, turn: PrintTurn | None = None) -> None:
        """Print the output of a command that has ended; that of its remaining children follows later.

        Unless the run ``counts``, its stdout goes to stderr. Raises `OSError` if the output cannot be written.
        """
        is_late = output.settle()
        output.target = STDOUT if counts else STDERR
        stdout, stderr = output.unprinted()
        with self._lock:
            self._print(stderr, STDERR)
            if turn is not None and counts:
                turn.print = self._hold(stdout)
            else:
                self._print(stdout, output.target)
            if is_late:
                self._late.append(output)
                if len(self._late) > MOST_LATE:
                    self._end(self._late.pop(0))

    def _hold(self, part: OutputPart) -> Callable[[], None]:
        """Copy an output to the temporary file, and return the function that prints it."""
        try:
            held = self._held = self._held or temporary_file()
            at = os.fstat(held.fileno()).st_size
            part.copy_to(held.fileno())
        except OSError as error:
            raise cannot_keep(error) from error
        return partial(self._print_held, OutputPart(b"", held, at, at + part.size))

    def _print_held(self, part: OutputPart) -> None:
        with self._lock:
            self._print(part, STDOUT)

    def _print(self, part: OutputPart, target: int) -> None:
        if not part.size:
            return
        if self._aside is None:
            part.copy_to(target)
            return
        with self._aside(target):
            if part.copy_to(target) != b"\n" and os.isatty(target):
                write(target, b"\n")  # or the bar would erase that line

    def _end(self, output: CapturedOutput) -> None:
        with contextlib.closing(output):
            output.print_rest()

    def finish(self) -> None:
        """Print all remaining output, at the end of the job."""
        with self._lock:
            while self._late:
                self._end(self._late.pop(0))
            if self._held is not None:
                self._held.close()


def allow_files(workers: int) -> None:
    """Raise the soft limit on open files to what ``workers`` need, as far as the hard limit allows."""
    if os.name != "nt":
        import resource

        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = workers * FILES_PER_WORKER + FILES
        if soft != resource.RLIM_INFINITY and soft < wanted:
            limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
            try:
                resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            except ValueError, OSError:  # macOS has a bound of its own, even if the hard limit is infinite
                with contextlib.suppress(ValueError, OSError):
                    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(limit, OPEN_MAX)), hard))
