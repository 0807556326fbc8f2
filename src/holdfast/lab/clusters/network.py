"""A network on the loopback that can be cut in two. It needs Linux.

Sentinel, Redis Cluster and MongoDB tell their clients and each other where the members are, so a member can have only
one address. That is a relay's. The relay learns a connection's side from the process that opened it.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import socket
import struct
import threading
from collections.abc import Callable, Collection, Coroutine, Iterable
from typing import Any, TypeVar

from ..servers import free_port

T = TypeVar("T")

_NETLINK, _SOCK_DIAG, _BY_FAMILY = 16, 4, 20


class _Relayed:
    """One connection through a relay, from the local port ``source`` to the server's port ``target``."""

    def __init__(self, source: int, front: int, target: int) -> None:
        self.source, self.front, self.target = source, front, target
        self.flows = asyncio.Event()
        self.flows.set()


def _sockets_of(pids: Iterable[int]) -> set[str]:
    """Return what these processes have open. A socket is named ``socket:[INODE]``."""
    found: set[str] = set()
    for pid in pids:
        with contextlib.suppress(OSError):
            for entry in os.listdir(f"/proc/{pid}/fd"):
                with contextlib.suppress(OSError):
                    found.add(os.readlink(f"/proc/{pid}/fd/{entry}"))
    return found


def _inode(source: int, target: int) -> int:
    """Return the inode of the local socket that leads from one port to another, or 0 if its process has closed it."""
    # This is the request of sock_diag(7) for one socket. /proc/net/tcp has the same, but reading all of it for each
    # new connection delays the relays until the majority falls apart too.
    here = socket.inet_aton("127.0.0.1")
    request = struct.pack("=BBxxI", socket.AF_INET, socket.IPPROTO_TCP, 0xFFFFFFFF)
    request += struct.pack("!HH16s16sIq", source, target, here, here, 0, -1)
    with socket.socket(_NETLINK, socket.SOCK_DGRAM, _SOCK_DIAG) as kernel:
        kernel.send(struct.pack("=IHHII", 16 + len(request), _BY_FAMILY, 1, 0, 0) + request)
        reply = kernel.recv(4096)
    return int(struct.unpack_from("=I", reply, 84)[0]) if struct.unpack_from("=H", reply, 4)[0] == _BY_FAMILY else 0


class Switchboard:
    """The relays of one deployment. Unless it ``is_cuttable``, there are none, and servers are reached directly."""

    def __init__(self, is_cuttable: bool) -> None:
        self._is_cuttable = is_cuttable
        self._fronts: dict[int, int] = {}
        self._listeners: list[asyncio.Server] = []
        self._open: set[_Relayed] = set()
        self._near_ports: Collection[int] = ()
        self._near_pids: Callable[[], Iterable[int]] = tuple
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="switchboard", daemon=True)
        self._thread.start()

    def front(self, port: int, *, renames: bool = False) -> int:
        """Return the port at which clients and other members reach the server's ``port``.

        With ``renames``, a server's own address in what is sent to this port is replaced by that of its relay.
        """
        if not self._is_cuttable:
            return port
        if port not in self._fronts:
            self._fronts[port] = front = free_port()
            serve = functools.partial(self._serve, port=port, renames=renames)
            self._listeners.append(self._run(asyncio.start_server(serve, "127.0.0.1", front)))
        return self._fronts[port]

    def cut(self, ports: Collection[int], pids: Callable[[], Iterable[int]]) -> None:
        """Separate the servers' ``ports`` and the processes ``pids()`` from all others.

        Nothing crosses the cut, not even the end of a connection.
        """
        assert self._is_cuttable

        async def cut() -> None:
            self._near_ports, self._near_pids = ports, pids
            self._stall(self._open)

        self._run(cut())

    def heal(self) -> None:
        """End the cut. What was sent over an older connection arrives, as TCP would deliver it."""

        async def heal() -> None:
            self._near_ports = ()
            for one in self._open:
                one.flows.set()

        self._run(heal())

    def close(self) -> None:
        """Close all relays and their connections."""

        async def close() -> None:
            for listener in self._listeners:
                listener.close()
            while rest := asyncio.all_tasks() - {asyncio.current_task()}:
                for task in rest:
                    task.cancel()
                await asyncio.gather(*rest, return_exceptions=True)

        self._run(close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(60)

    def _stall(self, connections: Collection[_Relayed]) -> None:
        """Stop those of the connections that cross the cut, or whose process has closed them already."""
        near = _sockets_of(self._near_pids())
        for one in connections:
            inode = _inode(one.source, one.front)
            if not inode or (f"socket:[{inode}]" in near) != (one.target in self._near_ports):
                one.flows.clear()

    async def _serve(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, port: int, renames: bool
    ) -> None:
        one = _Relayed(writer.get_extra_info("peername")[1], self._fronts[port], port)
        self._open.add(one)
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.ExitStack() as stack:
            stack.callback(self._open.discard, one)
            stack.callback(writer.close)
            if self._near_ports:
                self._stall([one])
                if not one.flows.is_set():
                    # A real connection would never have been established, so nothing of this one may arrive later.
                    await one.flows.wait()
                    return
            answers, server = await _connect(port)
            stack.callback(server.close)
            await asyncio.gather(self._pump(one, reader, server, renames), self._pump(one, answers, writer, False))

    async def _pump(
        self, one: _Relayed, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, renames: bool
    ) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(65536):
                for port, front in list(self._fronts.items()) if renames else ():
                    data = data.replace(b"127.0.0.1:%d" % port, b"127.0.0.1:%d" % front)  # both have five digits
                await one.flows.wait()
                writer.write(data)
                await writer.drain()
        await one.flows.wait()
        writer.close()


async def _connect(port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    # A member that is refused tries again soon, but one that is accepted and then dropped may start a new election.
    for _ in range(20):
        with contextlib.suppress(ConnectionRefusedError):
            return await asyncio.open_connection("127.0.0.1", port)
        await asyncio.sleep(0.1)
    raise ConnectionRefusedError(port)
