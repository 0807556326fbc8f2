"""The PostgreSQL engine, which keeps turnstiles and cells in one schema of a database.

The URL is ``postgresql://user:password@host:5432/database``. holdfast needs PostgreSQL 12 or later, and the extra
``postgres``. It always uses psycopg, but also accepts the URLs of Django, SQLAlchemy and Celery: ``postgres://``,
``postgis://``, ``db+postgresql://``, and the drivers ``+psycopg``, ``+psycopg2``, ``+asyncpg`` and ``+pg8000``.
asyncpg's ``ssl=`` is read as ``sslmode=``.

| option | default | meaning |
| --- | --- | --- |
| ``schema`` | ``holdfast`` | the schema for holdfast's tables, which is created on first use |
| ``listen_url`` | none | a direct, percent-encoded URL of the same database, for use behind a [pooler](#poolers) |
| ``direct`` | false | true says that a proxy gives each connection its own session |
| ``ends_with_connection`` | false | true frees a lock when its holder's connection closes |
| ``max_connections`` | 9, if the server has room | the most [connections](#postgresql-connections) for one client |
| ``sslmode``, ``sslrootcert``, ``sslcert``, ``sslkey`` | as in libpq | the [TLS](#tls) settings |
| ``service``, ``passfile``, ``options`` | as in libpq | libpq's parameters of these names |
| ``application_name``, ``target_session_attrs`` | as in libpq | libpq's parameters of these names |

All other libpq parameters work too, except that ``connect_timeout`` is ignored.

Locks are rows, so they survive restarts and crashes. They use their own connections and are independent of your
transactions, so commit your transaction before you release the lock.

The [rules for host names](#host-names-and-dns) also apply to hosts from ``PGHOST``, a service file or a pool, and
``~/.pgpass`` is matched by host name. Hosts and addresses are tried in order, unless you set
``load_balance_hosts=random``. A later host is preferred to a slow one only if it accepts writes. To attach a lease on
another machine, write the host, port and database in both URLs, even if they have ``service``. Otherwise holdfast takes
the service to be on ``localhost``.

### Dead holders and waiters on PostgreSQL

With ``ends_with_connection=true``, a dead process's lock is free within half a second after the server sees the
connection close. However, a firewall or ``pg_terminate_backend`` then also ends a healthy holder's locks. That holder
is notified at once, but may still be working when the next holder starts.

- The option does not work through a pooler, and rules out [some features](../engines.md).
- All clients of a lock must use the same role, or have ``pg_read_all_stats``.
- If a holder's machine loses power, the server's ``tcp_keepalives_*`` settings decide how soon the server notices.
- After the server restarts or fails over, a lock lasts as long as its lease, until the holder reconnects.

Dead waiters are skipped [as on Redis](#dead-waiters-on-redis), with the same delays. A dead waiter blocks the queue
until its lease expires in these cases:

- The waiter may have been told that it has the lock.
- The server has not seen the connection close, as after a power failure, or behind a pooler without ``listen_url``.
- The waiter died before it started to listen, or more than a minute before its turn.
- The server crashed or failed over during the wait.

### Poolers

Behind a pooler such as PgBouncer, notifications are unreliable, so waiters poll every 0.2 s. To wake them at once, set
``listen_url``, as in ``postgresql://app@pooler:6432/shop?listen_url=postgresql%3A%2F%2Fapp%40db%2Fshop``.

- Use session mode or transaction mode. Statement mode raises `Unsupported`.
- A proxy such as Pgpool-II or HAProxy must send all of holdfast's queries to the primary.
- Remove Prisma's ``pgbouncer=true`` from the URL, because it is not a libpq parameter.
- The client tests ``listen_url`` with a notification, and raises `Misuse` if that connection does not deliver it. If
  the connection is only slow, the client tries again.
- A proxy that announces its own process ids looks like a pooler. If it gives each connection its own session, add
  ``direct=true`` to the URL or to ``listen_url``. Never do so in transaction mode, where holdfast would change the
  settings of shared sessions.
- In transaction mode, give holdfast its own role. If another program leaves a shared session read-only, calls raise
  `Unavailable` with the message "takes no writes".
- If the pooler rejects ``options``, use ``ALTER ROLE``. To lower ``synchronous_commit`` behind a pooler, lower it
  both for the role and in the URL, and make the pooler ignore ``options``.
- Some poolers drop replies to concurrent calls. The client then logs a warning, and sends one call at a time on each
  connection. A busy asyncio client that is far from the server may then need ``max_connections``.

### PostgreSQL connections

An idle or waiting client has one connection, or two with ``ends_with_connection`` or ``listen_url``. A server with
default settings therefore supports fewer than 100 clients. A busy client opens more connections, and closes them after
2 idle seconds. If the server refuses one, the client carries on with the others.

- By default, a client opens at most 9 connections. It keeps a second connection only while the server, the database and
  the role use at most 80% of their connection limits. For further connections, the threshold is 50%.
- With ``max_connections``, the client opens up to that many, however full the server is. Behind a pooler, the client
  cannot read the limits, and opens extra connections only if you set this option.
- A client can briefly exceed its limit: for a renewal that has waited a second behind a hung call, while it cancels a
  call or tests ``listen_url``, and during slow or overlapping handshakes. If ``max_connections`` is below 9, a slow
  handshake is abandoned together with its attempt.
- A hung call delays the notifications on its connection.
- The client cancels abandoned calls, so that an outage does not use up the server's connections. This needs libpq 17,
  which comes with ``psycopg[binary]``, and can delay the caller by up to 2 s.

### Standbys

List all servers in the URL, as in ``postgresql://db1,db2/shop``. Clients skip standbys, and any host whose timeline is
lower than one they have seen. Run NTP on all servers, because fencing tokens come from their clocks.

Set ``synchronous_standby_names``, or Patroni's ``synchronous_mode: true``. Every grant, renewal and cell write then
waits for the standby, so a former primary cannot grant anything after that standby is promoted. If that wait is
cancelled, the call's outcome is treated as unknown. Releases do not wait for the standby, so a former primary still
accepts them, and a notified waiter renews its lease before it uses the lock.

Stop the former primary before you promote a standby. Otherwise both servers can grant the same lock in these cases:

- The standby is asynchronous. It may lack the newest locks, and a client that has never seen the new primary keeps
  using the old one.
- There are more standbys than must confirm a commit, as with ``FIRST 1 (a, b)`` or ``ANY 1 (*)``. After ``a`` is
  promoted, ``b`` keeps confirming the old primary's commits, and no client can detect this. Detach the other standbys
  first, or name only as many as must confirm, as in ``FIRST 2 (a, b)``, and promote only one of those.

### Data loss on PostgreSQL

Only these events cause a recovery delay:

- The client finds another database, a new disk, a restored dump or a dropped schema.
- A standby is promoted or a point-in-time recovery ends, and commits did not wait for a standby. This includes a clean
  switchover to an asynchronous standby, even with Patroni, because nothing proves that the standby had caught up.
  A client learns that commits wait for a standby when it first connects, and from each grant and renewal.
- A restored copy or a promoted standby lacks a transaction that the client has seen.
- The server crashes, and the URL turns ``synchronous_commit`` off.

A client cannot notice the loss of commits that it never saw, as after a restore, after the promotion of the wrong
standby, or with ``fsync = off``. A new client learns of a loss only from an active client. With ``recovery_s``, it also
waits until the server and the schema are that old. If a database or schema is replaced on a running server, as by a
test suite, only the clients from before wait. A client skips the checks that need ``pg_control_system()`` or
``pg_walfile_name()`` if those functions are forbidden.

A role with ``pg_read_all_stats`` or ``pg_monitor`` can see when a promotion happened, and counts the delay from then.
Other roles count from the start of the last finished checkpoint after the promotion. They wait needlessly if that
checkpoint started less than 16 s ago, or if there is none yet, which can be the case for minutes. Note that
``pg_read_all_stats`` also reveals the queries of other roles.

Either starting point is safe only if the former primary was stopped first. Otherwise an idle or new client may stop
waiting too early. If the holder of a long lease does not reach the new primary within 15 s, only ``recovery_s``
protects it.

### Commits and disk space

- Acquiring a lock waits for the disk and for any synchronous standby, even if ``synchronous_commit`` is ``off`` or
  ``local`` for the server, the database or the role. Only the URL can lower the level, as with
  ``options=-csynchronous_commit%3Dlocal``; ``PGOPTIONS`` and a psycopg pool cannot. That is faster, but with ``local``
  a failover can lose held locks, and with ``off`` a server crash can too. Give all clients the same level, because
  each decides by its own commits whether a recovery delay is needed.
- Releasing a lock does not wait for the disk, so a crash can undo a release. The next holder can then lose its lease,
  but nobody else gets the lock in the meantime.
- Each hand-over normally waits for a commit. Waiters for a busy plain lock overlap their commits if they use the
  blocking API without a pooler or a synchronous standby, and each client has one waiting thread and makes at least 10
  calls a second. ``holdfast status`` may show such a claim before it is durable, but its client gets the lease only
  afterwards. These waiters show the wait event ``advisory`` in ``pg_stat_activity``.
- Each notification connection holds an advisory lock with the ``classid`` 1752132708. ``NOTIFY`` wakes every listening
  session in the database, whichever lock it is waiting for.
- Long transactions slow locks down, because old row versions pile up. Set ``idle_in_transaction_session_timeout``.
- Clients delete old rows as they work, so keep autovacuum on. A lock's rows stay for an hour after its last use.
- A finished key of ``once`` stays in the table ``mark`` for ``keep_s`` plus an hour, and slows down neither locks nor
  ``holdfast status``. It also has a lock's rows for its first hour, or for longer if it was forgotten and ran again
  within that hour.

### Schema upgrades

All releases call the functions that are stored in the schema. The first client of a new release whose role owns the
schema adds any new columns and tables, and replaces the functions without changing their signatures. New tables and
functions get the owner and privileges of the existing ones.

A schema from 0.3.0 or earlier must be upgraded, and calls raise `Unavailable` until it is. To upgrade it, run
``holdfast status`` once with the owner's URL. A running dump delays the upgrade.

The upgrade skips the index ``claim_ends`` if the table ``claim`` is larger than 16 MiB. To add the index, run
``CREATE INDEX CONCURRENTLY IF NOT EXISTS claim_ends ON holdfast.claim (turnstile, ends) WHERE weight > 0``.

With logical replication, the upgrade waits until every publication that includes the table ``turnstile`` also includes
``mark``. As the schema's owner, create that table on the subscribers, and then on the publisher::

    CREATE TABLE holdfast.mark (
      token bigint NOT NULL, ttl bigint NOT NULL, ends bigint NOT NULL, due bigint NOT NULL,
      address bytea PRIMARY KEY, id bytea NOT NULL, owner bytea NOT NULL, payload bytea NOT NULL
    ) WITH (autovacuum_vacuum_scale_factor = 0.05);

Then add the table to the publications that list their tables, and refresh the subscriptions. Before clients move to a
subscriber, upgrade its functions too. Older functions do not read ``mark``, so finished keys of ``once`` would run
again.
"""

from .target import Postgres as Postgres
