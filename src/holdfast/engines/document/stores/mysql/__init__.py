"""MySQL and MariaDB as a backend.

The URL is ``mysql://user:password@host:3306/database``. holdfast needs MySQL 5.7, MariaDB 10.2 or later, and the extra
``mysql``. It always uses PyMySQL, but also accepts ``mariadb://``, and the drivers ``+pymysql``, ``+mysqldb``,
``+mysqlconnector``, ``+aiomysql`` and ``+asyncmy``. ``charset=`` is ignored. The rules for
[document stores](#document-stores) apply.

| option | default | meaning |
| --- | --- | --- |
| ``table`` | ``holdfast`` | the table for locks |
| ``unix_socket`` | none | the path of a socket, in place of the host and port |
| ``ssl_ca`` | none | the file with the trusted CAs, or ``system``; makes TLS mandatory |
| ``ssl_cert``, ``ssl_key`` | none | the client certificate and its key |

- holdfast creates its table on first use. After that it needs only SELECT, INSERT, UPDATE and DELETE.
- The password is sent in UTF-8. If a password with non-ASCII characters was set in Latin-1, set it again after
  ``SET NAMES utf8mb4``.
- Run ``mysqldump`` with ``--single-transaction``, or give holdfast its own database. Otherwise the dump blocks writes,
  and leases can expire.
- Send all queries to the primary. A client that has used the primary refuses to read from a replica, which it
  recognizes by ``read_only`` or, as on Aurora, by ``innodb_read_only``.
- With Galera or multi-primary Group Replication, any node will do, because it catches up before it answers. A waiter
  polls if the client ahead of it uses another node.
- A failover to a lagging replica can lose locks. A client therefore starts a recovery delay if ``server_id`` or
  ``server_uuid`` changes, except within one cluster. A proxy that keeps connections open hides that change.
- A planned switchover causes no recovery delay if the GTIDs of both servers prove that nothing was lost. This needs a
  binary log with GTIDs, and accounts to which ``read_only`` applies. The client must also still be connected to the old
  primary after it has become read-only, so a client that was idle for 30 s starts the delay anyway.
- A process uses up to 8 connections for concurrent calls, and each of a lock's first 32 waiters opens one more. If the
  server refuses a connection, threads share the others. Idle connections close after 2 s, and the last one after 30 s.
- A statement waits at most a second for a locked row or table.
- A hand-over takes two round trips, and up to three more after a conflict or a long hold. It takes at least four with
  several primaries, or if a proxy rejects multi-statement requests.
"""

from .store import MySqlStore as MySqlStore
