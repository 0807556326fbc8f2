"""The guard, a process that ends the running commands if holdfast is killed. Linux only."""

import mmap
import os
import subprocess
import sys

from ..._util.descriptors import nameless_file

LINE_BYTES = 96
LINES = 2048
"""The room for notes: a line for each running command. `each` has at most 1,024."""

WAITING = 'trap \'\' HUP INT TERM; read _; exec "$PYTHON" -S -c "$CODE"'
"""A shell waits, since it costs a hundredth of Python. Its arguments are nothing that ``pkill -f holdfast`` finds."""

GUARD_COMMAND = ["/bin/sh", "-c", WAITING]


class Guard:
    """A process in a session of its own, which waits for the end of a pipe that only this process keeps open.

    It reads its notes only then, so that a command costs it nothing. ``lifeline`` stays open until it has finished,
    and with it the locks that a death would free. ``since`` is the tick at which this process was started.
    """

    def __init__(self, lifeline: int | None, since: int) -> None:
        self._lines: dict[str, int] = {}
        self._free = list(range(0, LINE_BYTES * LINES, LINE_BYTES))
        with open(nameless_file("commands"), "r+b") as file:
            file.truncate(LINE_BYTES * LINES)
            self._notes = mmap.mmap(file.fileno(), 0)
            code = f"import sys; sys.path.append({os.path.dirname(os.path.abspath(__file__))!r}); import process_table"
            self.process = subprocess.Popen(
                GUARD_COMMAND,
                env={**os.environ, "PYTHON": sys.executable, "CODE": f"{code}; process_table.guard(1, {since})"},
                stdin=subprocess.PIPE,
                stdout=file,
                stderr=subprocess.DEVNULL,
                pass_fds=() if lifeline is None else (lifeline,),
                cwd="/",
                start_new_session=True,
            )

    def note(self, tag: str, pid: int, grace_s: float, deadline: float) -> None:
        """Have that command killed after ``grace_s``, or at the monotonic time ``deadline`` if that is earlier."""
        if tag not in self._lines:
            self._lines[tag] = self._free.pop()
        self._write(self._lines[tag], f"{tag} {pid} {grace_s:g} {deadline:.13g}\n")

    def forget(self, tag: str) -> None:
        if tag in self._lines:
            self._write(self._lines[tag], "")
            self._free.append(self._lines.pop(tag))

    def _write(self, at: int, line: str) -> None:
        self._notes[at : at + LINE_BYTES] = line.encode().ljust(LINE_BYTES, b"\0")

    def close(self) -> None:
        """Dismiss the guard, or wait while it ends the commands that are still noted."""
        if not self._lines:
            self.process.kill()
        self.process.communicate()
        self._notes.close()
