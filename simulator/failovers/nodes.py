"""A Redis server with a model of replication: histories, offsets, both kinds of resynchronisation, and WAIT.

A replica that is *in step* gets each write at once, and so needs no data of its own. It gets a copy of its primary's
when it falls out of step. A write that was in flight at a crash is modelled by a lag that began just before.
"""

from collections.abc import Callable
from random import Random
from typing import Any, NamedTuple

from holdfast._transport.redis.protocol import ErrorReply, pack

from ..backends.real_redis import Database
from ..one_process.wire import encode_reply
from .network import BLOCKED, HOST, Connection, Network, Server

NO_HISTORY = "0" * 40

RECONNECT_S = 1.0
"""How often a replica tries to reach its primary."""

_INFO = b"redis.pcall('INFO', name)"
_SIMULATED_INFO = b"redis.call('HGET', 'info', name)"
_SYNCS = "sync_full", "sync_partial_ok"
_COUNT_CHANGES = pack("INFO", "persistence")


class _Database(Database):
    """A database whose scripts read INFO from a hash, which the node fills before each call."""

    is_measured = False

    def _edited(self, source: bytes) -> bytes:
        return super()._edited(source).replace(_INFO, _SIMULATED_INFO)


class Position(NamedTuple):
    """Where a server stands in replication. The fields are those of INFO."""

    master_replid: str
    master_repl_offset: int = 0
    master_replid2: str = NO_HISTORY
    second_repl_offset: int = -1

    def continued_as(self, history: str) -> Position:
        """Return the position after a promotion, or after a partial resynchronisation with a promoted server."""
        if history == self.master_replid:
            return self
        return Position(history, self.master_repl_offset, self.master_replid, self.master_repl_offset + 1)

    def can_continue(self, replica: Position) -> bool:
        """Return whether a primary at this position grants ``replica`` a partial resynchronisation."""
        if replica.master_replid == self.master_replid:
            return replica.master_repl_offset <= self.master_repl_offset
        return replica.master_replid == self.master_replid2 and replica.master_repl_offset < self.second_repl_offset


class Node(Server):
    """One Redis server. With ``waits_for_own_writes``, its WAIT is that of Redis 8, and otherwise that of Redis 7."""

    def __init__(
        self, network: Network, number: int, wall: Callable[[], float], random: Random, *, waits_for_own_writes: bool
    ) -> None:
        super().__init__(network, f"redis{number}", 7000 + number)
        self._random = random
        self._waits_for_own_writes = waits_for_own_writes
        self._data = _Database(2 * number, wall, {})
        self._disk = _Database(2 * number + 1, wall, {})
        self._started_at = -3600.0
        self.run = self._new_id()
        self.position = self._saved = Position(self._new_id())
        self.primary: Node | None = None
        """The server that this one was told to follow."""
        self.replicas: dict[Node, int] = {}
        """The connected replicas, even if they are silent, with the offset that each has acknowledged."""
        self.is_in_step = False
        self._syncs = dict.fromkeys(_SYNCS, 0)
        self._reconnect()

    def _new_id(self) -> str:
        return self._random.randbytes(20).hex()

    # -- Commands

    def execute(self, connection: Connection, words: list[bytes]) -> Any:
        match words:
            case [b"ROLE"]:
                return self._role()
            case [b"INFO", section]:
                return self._info()[section.decode()].encode()
            case [b"WAIT", replicas, timeout_ms]:
                return self._wait(connection, int(replicas), int(timeout_ms) / 1000)
            case _ if self.primary is not None:
                return ErrorReply("READONLY You can't write against a read only replica.")
            case _:
                return self._execute_on_data(connection, words)

    def _role(self) -> list[Any]:
        offset = self.position.master_repl_offset
        if self.primary is not None:
            return [b"slave", HOST.encode(), self.primary.port, b"connected" if self.is_in_step else b"connect", offset]
        replicas = [[HOST.encode(), b"%d" % node.port, b"%d" % reached] for node, reached in self.replicas.items()]
        return [b"master", offset, replicas]

    def _info(self) -> dict[str, str]:
        sections: dict[str, dict[str, object]] = {
            "server": {"run_id": self.run, "uptime_in_seconds": int(self._scheduler.now - self._started_at)},
            "replication": {
                "role": "master" if self.primary is None else "slave",
                "connected_slaves": len(self.replicas),
                **{f"slave{number}": f"ip={HOST},port={node.port}" for number, node in enumerate(self.replicas)},
                **self.position._asdict(),
            },
            "stats": {**self._syncs},
            "memory": {"maxmemory": 0, "maxmemory_policy": "noeviction"},
            "persistence": {"aof_enabled": 0},
        }
        return {name: "".join(f"{key}:{value}\r\n" for key, value in facts.items()) for name, facts in sections.items()}

    def _execute_on_data(self, connection: Connection, words: list[bytes]) -> Any:
        info = self._info()
        fill_info = pack(
            "HSET", "info", "server", info["server"], "replication", info["replication"], "stats", info["stats"]
        )
        command = pack(*words)
        (_, before, reply, after), published = self._data.execute(
            fill_info + _COUNT_CHANGES + command + _COUNT_CHANGES, 4
        )
        has_written = _changes_in(before) != _changes_in(after)
        if has_written:
            self._replicate(len(command))
        if has_written or not self._waits_for_own_writes:
            connection.offset = self.position.master_repl_offset
        for channel, text in published:
            for subscriber in self.connections:
                if channel in subscriber.channels:
                    subscriber.reply(encode_reply([b"message", channel, text]))
        return reply

    def _wait(self, connection: Connection, replicas: int, timeout_s: float) -> Any:
        if self.primary is not None:
            return ErrorReply("ERR WAIT cannot be used with replica instances.")
        now = self._scheduler.now
        if connection.waits_until is None:
            connection.waits_until = now + timeout_s
            self._scheduler.at(connection.waits_until, None, connection.resume)
        acknowledged = sum(offset >= connection.offset for offset in self.replicas.values())
        if acknowledged < replicas and now < connection.waits_until:
            return BLOCKED
        connection.waits_until = None
        return acknowledged

    # -- Replication

    def _replicate(self, size: int) -> None:
        offset = self.position.master_repl_offset + size
        self.position = self.position._replace(master_repl_offset=offset)
        for replica in self.replicas:
            if replica.is_in_step:
                replica.position = replica.position._replace(master_repl_offset=offset)
                self._await_acknowledgement(replica)

    def _await_acknowledgement(self, replica: Node) -> None:
        position = replica.position

        def acknowledge(_: None) -> None:
            if replica in self.replicas and replica.position.master_replid == position.master_replid:
                self.replicas[replica] = max(self.replicas[replica], position.master_repl_offset)
                for connection in self.connections:
                    connection.resume()

        self._scheduler.at(self._scheduler.now + 2 * self._network.latency_s(), None, acknowledge)

    def _reconnect(self, _: None = None) -> None:
        self._scheduler.at(self._scheduler.now + RECONNECT_S * self._random.uniform(0.9, 1.1), None, self._reconnect)
        self.synchronise()

    def synchronise(self) -> None:
        """Catch up with the primary, if that can be reached."""
        primary = self.primary
        if primary is None or self.is_in_step or not self.is_running:
            return
        if not primary.is_running or primary.primary is not None or self._network.is_cut(self.name, primary.name):
            return
        history, offset, *_ = primary.position
        if primary.position.can_continue(self.position):
            self.position = self.position.continued_as(history)._replace(master_repl_offset=offset)
            primary._syncs["sync_partial_ok"] += 1
        else:
            self.position = Position(history, offset)
            primary._syncs["sync_full"] += 1
        self.is_in_step = True
        primary.replicas.setdefault(self, 0)
        primary._await_acknowledgement(self)

    def fall_behind(self) -> None:
        """Stop getting the primary's writes. The primary does not notice."""
        if self.is_in_step and self.primary is not None:
            self.primary._data.copy_to(self._data)
        self.is_in_step = False

    def detach(self) -> None:
        """End the connection to the primary, which notices that."""
        self.fall_behind()
        if self.primary is not None:
            self.primary.replicas.pop(self, None)

    def _disconnect(self) -> None:
        """End the connections to the primary, the replicas and the clients."""
        self.detach()
        for replica in self.replicas:
            replica.fall_behind()
        self.replicas.clear()
        self.hang_up()

    def follow(self, primary: Node | None) -> None:
        """Become a replica of ``primary``, or with None a primary. As a sentinel orders, all clients are dropped."""
        self._disconnect()
        self.primary = primary
        if primary is None:
            self.position = self.position.continued_as(self._new_id())
        self.synchronise()

    # -- The process

    def save(self) -> None:
        """Write a snapshot, which includes the position."""
        source = self.primary if self.is_in_step and self.primary is not None else self
        source._data.copy_to(self._disk)
        self._saved = self.position

    def kill(self) -> None:
        self._disconnect()
        self.is_running = False

    def start(self) -> None:
        """Start a new process from the last snapshot, or without data. A primary begins a new history."""
        self._disk.copy_to(self._data)
        self._data.restart()
        self._syncs = dict.fromkeys(_SYNCS, 0)
        self.run = self._new_id()
        self._started_at = self._scheduler.now
        self.position = Position(*self._saved[:2])
        if self.primary is None:
            self.position = self.position.continued_as(self._new_id())
        self.is_running = True
        self.synchronise()


def _changes_in(info: bytes) -> bytes:
    return info.partition(b"rdb_changes_since_last_save:")[2].partition(b"\r")[0]
