"""What the command does if threads are scarce, as under ``ulimit -v`` or ``ulimit -u``."""

import contextlib
import logging
import os
import sys
import threading

from ...errors import Unavailable
from .output import say

_ending = threading.Lock()


def prepare_threads() -> None:
    """Make threads small, and end the process if one fails for lack of another: the rest would wait for it for ever."""
    threading.excepthook = _on_death
    logging.getLogger("holdfast.partitions").addFilter(_on_record)
    if sys.platform == "linux":
        import resource

        if resource.getrlimit(resource.RLIMIT_AS)[0] != resource.RLIM_INFINITY:
            threading.stack_size(2 << 20)
            with contextlib.suppress(ImportError, AttributeError):
                import ctypes

                ctypes.CDLL(None).mallopt(-8, 1)  # M_ARENA_MAX. Otherwise glibc reserves 64 MiB for each thread.


def end_if_scarce(error: object) -> None:
    """Exit at once if ``error`` is a lack of threads or memory. The guard stops the running commands."""
    lacks_thread = isinstance(error, RuntimeError | Unavailable) and "start new thread" in str(error)
    if lacks_thread or isinstance(error, MemoryError):
        with _ending:
            try:
                say("this machine allows no more threads or memory: raise ulimit -v or -u, or use fewer workers")
            finally:
                os._exit(1)


def _on_death(death: threading.ExceptHookArgs) -> None:
    end_if_scarce(death.exc_value)
    threading.__excepthook__(death)


def _on_record(record: logging.LogRecord) -> bool:
    for argument in record.args or ():
        end_if_scarce(argument)
    return True
