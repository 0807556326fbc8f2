"""The process behind `network.Switchboard`. It reads an order from each line of its input, and confirms it.

As a thread beside busy clients, the relays would wait for the GIL until the majority falls apart too.
"""

import asyncio
import contextlib
import functools
import json
import os
import socket
import struct
import sys
from collections.abc import Collection

_NETLINK = 16
_SOCK_DIAG = 4
_BY_FAMILY = 20


class _Relayed:
    """One connection through a relay, from the local port ``source`` to the server's port ``target``."""

    def __init__(self, source: int, front: int, target: int) -> None:
        self.source = source
        self.front = front
        self.target = target
        self.flows = asyncio.Event()
        self.flows.set()
        self.task: object = None


def _sockets_of(pids: Collection[int]) -> set[str]:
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
    # new connection is too slow.
    here = socket.inet_aton("127.0.0.1")
    request = struct.pack("=BBxxI", socket.AF_INET, socket.IPPROTO_TCP, 0xFFFFFFFF)
    request += struct.pack("!HH16s16sIq", source, target, here, here, 0, -1)
    with socket.socket(_NETLINK, socket.SOCK_DGRAM, _SOCK_DIAG) as kernel:
        kernel.send(struct.pack("=IHHII", 16 + len(request), _BY_FAMILY, 1, 0, 0) + request)
        reply = kernel.recv(4096)
    (message_type,) = struct.unpack_from("=H", reply, 4)
    if message_type != _BY_FAMILY:  # an error: there is no such socket
        return 0
    (inode,) = struct.unpack_from("=I", reply, 84)
    return int(inode)


class Relays:
    """Carries out the orders of a `Switchboard`."""

    def __init__(self) -> None:
        self._fronts: dict[int, int] = {}
        self._open: set[_Relayed] = set()
        self._near_ports: Collection[int] = ()
        self._near_pids: Collection[int] = ()
        self._unsorted: list[_Relayed] = []

    async def listen(self, port: int, front: int, renames: bool) -> None:
        self._fronts[port] = front
        await asyncio.start_server(functools.partial(self._serve, port=port, renames=renames), "127.0.0.1", front)

    async def cut(self, ports: Collection[int], pids: Collection[int]) -> None:
        self._near_ports = ports
        self._near_pids = pids
        self._stall(self._open)

    async def heal(self) -> None:
        self._near_ports = ()
        for relayed in self._open:
            relayed.flows.set()

    def _stall(self, connections: Collection[_Relayed]) -> None:
        """Stop those of the connections that cross the cut, or whose process has closed them already."""
        near = _sockets_of(self._near_pids)
        for relayed in connections:
            inode = _inode(relayed.source, relayed.front)
            is_client_near = f"socket:[{inode}]" in near
            is_server_near = relayed.target in self._near_ports
            if not inode or is_client_near != is_server_near:
                relayed.flows.clear()

    async def _serve(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, port: int, renames: bool
    ) -> None:
        relayed = _Relayed(writer.get_extra_info("peername")[1], self._fronts[port], port)
        self._open.add(relayed)
        # The event loop refers to a task only weakly, and not at all while it waits for the end of a cut.
        relayed.task = asyncio.current_task()
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            stack.callback(self._open.discard, relayed)
            stack.callback(writer.close)
            if self._near_ports:
                # All connections that came at once share one look at the processes, so that a backlog shrinks.
                self._unsorted.append(relayed)
                await asyncio.sleep(0)
                if self._unsorted and self._near_ports:
                    self._stall(self._unsorted)
                self._unsorted.clear()
                if not relayed.flows.is_set():
                    # A real connection would never have been established, so nothing of this one may arrive later.
                    await relayed.flows.wait()
                    return
            answers, server = await _connect(port)
            stack.callback(server.close)
            await asyncio.gather(
                self._pump(relayed, reader, server, renames), self._pump(relayed, answers, writer, False)
            )

    async def _pump(
        self, relayed: _Relayed, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, renames: bool
    ) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(65536):
                for port, front in list(self._fronts.items()) if renames else ():
                    data = data.replace(b"127.0.0.1:%d" % port, b"127.0.0.1:%d" % front)  # both have five digits
                await relayed.flows.wait()
                writer.write(data)
                await writer.drain()
        await relayed.flows.wait()
        writer.close()


async def _connect(port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    # A member that is refused tries again soon, but one that is accepted and then dropped may start a new election.
    for _ in range(20):
        with contextlib.suppress(ConnectionRefusedError):
            return await asyncio.open_connection("127.0.0.1", port)
        await asyncio.sleep(0.1)
    raise ConnectionRefusedError(port)


async def main() -> None:
    relays = Relays()
    while line := await asyncio.to_thread(sys.stdin.readline):
        order, *arguments = json.loads(line)
        await getattr(relays, order)(*arguments)
        print(order, flush=True)
    os._exit(0)


if __name__ == "__main__":
    asyncio.run(main())
