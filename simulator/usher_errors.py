"""Makes an internal error of an usher fail the run. The product only logs it, and lets the callers queue one by one."""

from __future__ import annotations

import logging
import sys
from contextlib import AbstractContextManager
from unittest import mock

from holdfast.core.crowds import usher


class _RaisingLogger(logging.Logger):
    def exception(self, *args: object, **_: object) -> None:
        raise sys.exception() or AssertionError(args)


def raised() -> AbstractContextManager[object]:
    """Return a context in which an usher raises the errors that it would log."""
    return mock.patch.object(usher, "log", _RaisingLogger("usher", logging.CRITICAL))
