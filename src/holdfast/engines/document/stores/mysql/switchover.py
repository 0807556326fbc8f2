"""Tells a planned switchover, in which the new primary has every write of the old one, from a failover.

Only the old primary knows what it has confirmed, and its address soon leads to the new one. So a client keeps one
connection to a primary that has become read-only, and compares the GTIDs of both servers when it meets the successor.
"""

import threading
from collections.abc import Hashable

import pymysql  # type: ignore[import-untyped]

from .....continuity import Continuity
from .connection import WRONG_SERVER, MySqlConnection, number_of

ASK_S = 1.0
"""How long the old primary has for each answer. Without one, the switchover counts as a failover."""

type Position = dict[Hashable, object]
"""Which transactions a server has, by the `MySqlConnection.origin` of the server that has written them."""


class Primaries:
    """The primary that a client has last seen. It reports a loss if the next one may lack writes."""

    def __init__(self, continuity: Continuity, table: str) -> None:
        self._continuity = continuity
        self._table = table
        self._last: MySqlConnection | None = None  # only for the names of its server; it may be closed
        self._demoted: MySqlConnection | None = None
        self._mutex = threading.RLock()

    def may_lag(self, connection: MySqlConnection) -> bool:
        """Return whether ``connection`` leads to a replica that can show less than this client has seen."""
        last = self._last
        is_replica = connection.is_read_only and not connection.is_cluster
        return is_replica and last is not None and connection.origin != last.origin

    def is_current(self, connection: MySqlConnection) -> bool:
        """Return whether ``connection`` leads to the primary that this client has last seen."""
        last = self._last
        return last is not None and connection.origin == last.origin

    def keep_demoted(self, connection: MySqlConnection) -> None:
        """Take over a connection to a read-only server that is being closed, if that server was the last primary."""
        # Without a binary log, the server could prove nothing.
        if self.is_current(connection) and connection.has_binary_log:
            with self._mutex:
                self.close()
                self._demoted = connection.handed_over()

    def saw(self, primary: MySqlConnection, timeout_s: float) -> None:
        """Record a new connection to a primary. PyMySQL's errors on that connection pass, and it is asked again."""
        with self._mutex:
            last = self._last
            # Even semi-synchronous replication turns asynchronous after a timeout.
            if last is not None and last.server != primary.server and not self._has_all_writes(primary, timeout_s):
                self._continuity.lost("another server has become the primary", binds=True)
            self._last = primary
            self.close()

    def _has_all_writes(self, primary: MySqlConnection, timeout_s: float) -> bool:
        demoted = self._demoted
        if demoted is None or not demoted.is_reusable:
            return False
        try:
            if not self._refuses_writes(demoted):
                return False
            before = _position(demoted, ASK_S)
        except pymysql.err.MySQLError:
            return False
        if demoted.is_mariadb != primary.is_mariadb:
            return False
        after = _position(primary, timeout_s)
        # Transactions of a third server that the old primary lacks show that there was another primary in between.
        origins = (after.keys() | {demoted.origin}) - {primary.origin}
        return demoted.origin in before and all(before.get(origin) == after.get(origin) for origin in origins)

    def _refuses_writes(self, connection: MySqlConnection) -> bool:
        """Return whether holdfast's account cannot write. ``read_only`` alone does not stop an administrator's."""
        try:
            connection.send(f"DELETE FROM `{self._table}` WHERE name = ''", (), ASK_S)
        except pymysql.err.MySQLError as error:
            return number_of(error) in WRONG_SERVER
        return False

    def close(self) -> None:
        demoted, self._demoted = self._demoted, None
        if demoted is not None:
            demoted.close()

    def abandon(self) -> None:
        """Drop the connection that a forked child has inherited."""
        self._mutex = threading.RLock()
        demoted, self._demoted = self._demoted, None
        if demoted is not None:
            demoted.abandon()


def _position(connection: MySqlConnection, timeout_s: float) -> Position:
    """Return a server's GTIDs. The result is empty if it keeps none."""
    if connection.is_mariadb:
        # A replica that does not log what it applies has it only in the second variable.
        lists = connection.send("SELECT @@gtid_binlog_state, @@gtid_slave_pos", (), timeout_s)[1][0]
        return mariadb_position(",".join(lists))
    mode, executed = connection.send("SELECT @@gtid_mode, @@global.gtid_executed", (), timeout_s)[1][0]
    return mysql_position(executed) if mode == "ON" else {}


def mariadb_position(gtids: str) -> Position:
    """Parse GTIDs of the form DOMAIN-SERVER_ID-NUMBER."""
    servers: dict[Hashable, dict[str, int]] = {}
    for gtid in filter(None, map(str.strip, gtids.split(","))):
        domain, server_id, number = gtid.split("-")
        latest = servers.setdefault(server_id, {})
        latest[domain] = max(int(number), latest.get(domain, 0))
    return dict(servers)


def mysql_position(gtids: str) -> Position:
    """Parse a set of GTIDs of the form SERVER_UUID:INTERVALS, which the server gives in a canonical form."""
    parts = (gtid.strip().partition(":") for gtid in gtids.split(","))
    return {server_uuid: intervals for server_uuid, _, intervals in parts if intervals}
