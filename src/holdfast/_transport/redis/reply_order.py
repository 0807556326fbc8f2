"""Proves which request a reply belongs to, on a connection where requests overlap. There is no I/O here.

Redis answers in order, and a reply carries no id. If a proxy drops one, each later reply takes the place of the one
before, and a caller would get another's lock. So replies are held until their count is proven, in one of two ways:

- As many have come as were asked for. This is all that a lone caller needs.
- An *echo*, a PING with a number, comes back in its place. Echoes stand between the writes of different callers.

If the server refuses an echo, or a proxy answers it without the number, writes pause until all replies have come.
"""

import os
from collections import deque
from collections.abc import Sequence
from typing import Any

from ...errors import OutcomeUnknown


class ReplyOrder:
    """The count of one connection's requests and replies."""

    __slots__ = ("_echo_prefix", "_echoes", "_received", "_sender", "_sent", "held", "is_paused", "postponed")

    def __init__(self) -> None:
        self.held: list[Any] = []
        """The replies whose count is not proven yet."""
        self.postponed: list[tuple[bytes, int]] = []
        """The writes that wait for the end of a pause, each with its number of commands."""
        self._sent = 0
        self._received: int = 0
        self._echoes: deque[int] = deque()  # the places of those under way, which are their numbers too
        self._echo_prefix = os.urandom(8).hex().encode()  # so that no reply with data looks like an echo
        self._sender: int | None = None
        self.is_paused = False

    def to_write(self, payload: bytes, count: int, sender: int | None) -> bytes:
        """Return what to write now for ``count`` commands. ``sender`` identifies their caller, if there is only one."""
        former_sender = self._sender
        self._sender = sender
        if self.is_paused:
            self.postponed.append((payload, count))
            return b""
        # A caller that follows itself waits for its last reply anyway. But it may stay ahead of a slow node for ever.
        if self._sent == self._received or (sender is not None and sender == former_sender and not self.held):
            self._sent += count
            return payload
        # Without an echo in front, earlier replies would wait for these commands, which may be slow.
        before = b"" if self._echoes and self._echoes[-1] == self._sent else self._echo()
        self._sent += count
        return b"".join((before, payload, self._echo()))

    def _echo(self) -> bytes:
        self._sent += 1
        self._echoes.append(self._sent)
        return b"*2\r\n$4\r\nPING\r\n$32\r\n%b%016x\r\n" % (self._echo_prefix, self._sent)

    def take_postponed(self) -> bytes:
        """Return the postponed writes, which count as written from now on."""
        writes = self.postponed
        self.postponed = []
        self._sent += sum(count for _, count in writes)
        return b"".join(payload for payload, _ in writes)

    def proven_by(self, reply: Any) -> Sequence[Any]:
        """Take the next reply, and return those that are now proven. Raises `OutcomeUnknown` if one is missing."""
        if self._received == self._sent:
            return ()  # nobody has asked for it
        self._received = place = self._received + 1
        echoes = self._echoes
        is_echo = bool(echoes) and type(reply) is bytes and reply.startswith(self._echo_prefix)
        if is_echo and int(reply[16:], 16) != place:
            raise OutcomeUnknown("a reply is missing or out of order; check any proxy in front of the server")
        if echoes and echoes[0] == place:
            echoes.popleft()
            self.is_paused |= not is_echo
        else:
            self.held.append(reply)
        if place == self._sent:
            self.is_paused = False
        elif not is_echo:
            return ()
        proven = self.held
        self.held = []
        return proven
