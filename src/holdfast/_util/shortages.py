"""Turns a lack of file descriptors or threads into `Unavailable`, since it passes like any other outage."""

import errno

from ..errors import Unavailable


class NoThread(Unavailable, RuntimeError):
    """Raised if the process is at its limit of threads. Code that can do without one catches `RuntimeError`."""


def raise_if_shortage(error: BaseException) -> None:
    """Raise `Unavailable` if ``error`` says that no file descriptor or no thread is free."""
    if isinstance(error, Unavailable):
        return
    if isinstance(error, OSError) and error.errno in (errno.EMFILE, errno.ENFILE):
        raise Unavailable(f"no file descriptor is free ({error.strerror}): close some, or raise ulimit -n") from error
    # Python has no class for this. Its other refusals, as while it exits, do not pass.
    if isinstance(error, RuntimeError) and "can't start new thread" in str(error):
        raise NoThread(f"no thread is free ({error}): end some, or raise the limit of threads") from error
