"""What a command inherits from this process: the environment and the open files that this process was started with."""

import functools
import os
import sys
from pathlib import Path

FIRST_ENVIRONMENT = Path("/proc/self/environ")


def as_name(word: str) -> str:
    """Return the name that a word of the command line or the environment stands for.

    Python has decoded the word by the locale, so the same bytes would be another lock in another locale. They are read
    as UTF-8 instead. Only bytes that are not valid UTF-8 keep the locale's meaning.
    """
    try:
        return os.fsencode(word).decode()
    except UnicodeError:
        return word


def as_word(name: str) -> str:
    """Return the value that gives a command ``name`` in UTF-8, which the locale may be unable to encode."""
    return os.fsdecode(name.encode())


def environment_for_command() -> dict[str, str]:
    """Return this process's environment, with LC_CTYPE as it was at the start.

    Without a locale, as under cron, Python sets it for itself (PEP 538). ``grep`` would then take text in other
    encodings for binary data.
    """
    environment = {**os.environ}
    if environment.get("LC_CTYPE") in ("C.UTF-8", "C.utf8", "UTF-8") and not environment.get("LC_ALL"):
        first = _first_ctype()
        if first is None:
            del environment["LC_CTYPE"]
        else:
            environment["LC_CTYPE"] = first
    return environment


@functools.cache
def _first_ctype() -> str | None:
    """Return the value of LC_CTYPE when this process was started, or None if it was not set."""
    try:
        variables = FIRST_ENVIRONMENT.read_bytes().split(b"\0")
    except OSError:
        return _ctype_by_utf8_mode()
    found = [value for name, _, value in (variable.partition(b"=") for variable in variables) if name == b"LC_CTYPE"]
    return os.fsdecode(found[0]) if found else None


def _ctype_by_utf8_mode() -> str | None:
    """Return a value of LC_CTYPE that means the same as the first one, on a system without /proc.

    Before 3.15, Python turns on its UTF-8 mode by itself only in the locale C, which is also when it sets LC_CTYPE.
    """
    has_option = any(word.removeprefix("-X") in ("utf8", "utf8=1") for word in sys.orig_argv)
    is_asked_for = has_option or bool(os.environ.get("PYTHONUTF8"))
    if not sys.flags.utf8_mode or is_asked_for or sys.version_info >= (3, 15):
        return os.environ["LC_CTYPE"]
    return None if os.environ.get("LANG", "") in ("", "C", "POSIX") else "C"


def inherited_files() -> list[int]:
    """Return the open files, besides stdin, stdout and stderr, that this process was started with.

    A shell passes such files by ``3<file`` or ``<(command)``.
    """
    return [file for file in _STARTED_WITH if _can_be_inherited(file)]


def _can_be_inherited(file: int) -> bool:
    try:
        return os.get_inheritable(file)
    except OSError:  # the file is closed
        return False


def _open_files() -> list[int]:
    try:
        return [int(name) for name in os.listdir("/dev/fd") if int(name) > 2]
    except OSError:
        return []


_STARTED_WITH = [file for file in _open_files() if _can_be_inherited(file)]
"""Listed at import, before libraries open files that no command may get."""
