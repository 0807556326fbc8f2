"""The error for a command that cannot be started."""

import errno
import os

from ...errors import HoldfastError


class CannotStart(HoldfastError):
    """Raised when a command cannot be started. ``code`` is a shell's exit code: 127 not found, 126 not executable."""

    def __init__(self, command: str, error: OSError) -> None:
        program = None
        if isinstance(error, FileNotFoundError):  # After another error, such as too many open files, imports may fail.
            from shutil import which

            program = which(command)
        hint = f"; to run this as a shell command, write: sh -c {command!r}" if " " in command else ""
        super().__init__(f"cannot run {command!r}: {_explain(command, program, error)}{hint}")
        self.code = 127 if isinstance(error, FileNotFoundError) and program is None else 126


def _explain(command: str, program: str | None, error: OSError) -> str:
    """Return why ``command`` could not be started. ``program`` is its path, if it was found."""
    if error.errno == errno.ENOEXEC:
        return f"{error.strerror}: a script needs a first line such as #!/bin/sh"
    if not isinstance(error, FileNotFoundError):
        return error.strerror or str(error)
    if program is not None:
        first_line = _first_line(program)
        if first_line.startswith("#!"):
            return f"its first line names a program that does not exist: {first_line!r}"
        return "it was built for another system, whose loader does not exist here"
    if os.path.dirname(command):
        return "there is no such file"
    hint = f"; to run the file of that name in the current folder, write ./{command}" if os.path.exists(command) else ""
    return f"command not found{hint}"


def _first_line(path: str) -> str:
    try:
        with open(path, "rb") as file:
            return file.readline(200).decode(errors="replace").removesuffix("\n")
    except OSError:  # A program file can be executable without being readable.
        return ""
