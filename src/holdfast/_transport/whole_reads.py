"""Reading from a connection that all tasks of an event loop share, without overlooking a loss of data."""

import asyncio
from typing import override

_HANDLED = b"\xfe\xc1\xf7\xc0"
"""The start of the buffer while it has no unhandled data. The next read overwrites it."""


class WholeReads(asyncio.BufferedProtocol):
    """A protocol that ends its connection unless each earlier read was handled to its end.

    An event loop keeps a connection open after a `KeyboardInterrupt` or `SystemExit`, even if that has dropped the data
    of a read. Each later reply would then be taken for that of an earlier request.
    """

    def __init__(self) -> None:
        self._buffer = bytearray(_HANDLED.ljust(65536))
        self._view = memoryview(self._buffer)

    @override
    def get_buffer(self, sizehint: int) -> memoryview:
        # The read itself overwrites `_HANDLED`, so no interruption can come between the two. No flag could be set
        # that early.
        if not self._buffer.startswith(_HANDLED):
            raise ConnectionAbortedError("an interruption has dropped a reply")
        return self._view

    @override
    def buffer_updated(self, nbytes: int) -> None:
        self.data_received(self._view[:nbytes].tobytes())
        self._buffer[:4] = _HANDLED

    def data_received(self, data: bytes) -> None:
        raise NotImplementedError
