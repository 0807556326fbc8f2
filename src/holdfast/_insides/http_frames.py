"""Reads from a traceback what an HTTP client's error does not say. No client library is imported."""

import traceback
from collections.abc import Iterable, Iterator
from types import FrameType
from typing import Any

_REPEATED_BY_AIOHTTP = ("GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE", "QUERY")


def waited_for_pool(errors: Iterable[BaseException]) -> bool:
    """Return whether aiohttp was still waiting for a free connection. Its error is the same as for a silent node."""
    return any(_frames_in(errors, "aiohttp.connector", "_wait_for_available_connection"))


def may_have_sent_before(errors: list[BaseException]) -> bool:
    """Return whether the client may have sent the request in a try of its own, before the one that has failed.

    If a client's variables are not as expected, the answer is True.
    """
    by_aiohttp = map(_aiohttp_may_have_repeated, _frames_in(errors, "aiohttp.client", "_request"))
    by_urllib3 = map(_urllib3_may_have_sent, _frames_in(errors, "urllib3.connectionpool", "urlopen"))
    return any(by_aiohttp) or any(by_urllib3)


def _aiohttp_may_have_repeated(frame: FrameType) -> bool:
    variables = frame.f_locals
    if variables.get("history"):  # a server has answered with a redirect
        return True
    if str(variables.get("method", "GET")).upper() not in _REPEATED_BY_AIOHTTP:
        return False
    # aiohttp repeats such a request once if its connection breaks. This variable is True until it has done so.
    return variables.get("retry_persistent_connection") is not True


def _urllib3_may_have_sent(frame: FrameType) -> bool:
    history: Any = getattr(frame.f_locals.get("retries"), "history", None)
    if history is None:
        return True
    return not all(_could_not_connect(earlier.error) for earlier in history)


def _could_not_connect(error: object) -> bool:
    # urllib3's error for a refused connection is a subclass of the one for a timeout.
    return any(kind.__name__ == "ConnectTimeoutError" for kind in type(error).__mro__)


def _frames_in(errors: Iterable[BaseException], module: str, function: str) -> Iterator[FrameType]:
    for error in errors:
        for frame, _ in traceback.walk_tb(error.__traceback__):
            if frame.f_code.co_name == function and frame.f_globals.get("__name__") == module:
                yield frame
