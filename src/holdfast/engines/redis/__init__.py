"""Internal. The engine for Redis and Valkey. It supports standalone servers, Sentinel setups, and clusters.

holdfast needs Redis 5 or later, or Valkey, and the extra ``redis``. The extra ``hiredis`` parses large replies faster.

| deployment | URL |
| --- | --- |
| one server | ``redis://user:password@host:6379/0``, or ``unix:///run/redis.sock`` |
| Sentinel | ``redis+sentinel://user:password@host1:26379,host2,host3/service/0`` |
| Redis Cluster | ``redis+cluster://user:password@host1:6379,host2`` |
| a [quorum](#redis-quorum) | ``redis+quorum://user:password@host1:6379,host2,host3/0`` |

For TLS, write ``rediss://``, ``rediss+sentinel://`` and so on. ``valkey://`` and ``valkeys://`` work in the same ways.
Celery's forms work too: ``redis+socket://``, ``ssl_cert_reqs=CERT_REQUIRED``, and
``sentinel://:password@host1:26379/0;sentinel://:password@host2:26379/0``. Add ``?master_name=NAME`` to the last form if
the sentinels may ever watch several services.

| option | default | meaning |
| --- | --- | --- |
| ``db``, ``username``, ``password`` | none | alternatives to those parts of the URL |
| ``wait_replicas`` | none | how many [replicas](#redis-replicas) must acknowledge, or ``strict``; not for a quorum |
| ``wait_timeout_s`` | 1 | how many seconds to wait for those replicas |
| ``client_name`` | none | the name of the connections in ``CLIENT LIST`` |
| ``socket_connect_timeout``, ``socket_timeout`` | 15 | seconds to connect and to log in; can only be lowered |
| ``socket_keepalive`` | true | lets the kernel detect dead connections |

| option with Sentinel | default | meaning |
| --- | --- | --- |
| ``sentinel_username``, ``sentinel_password`` | the login for Redis | a separate login for the sentinels |

| option with TLS | default | meaning |
| --- | --- | --- |
| ``ssl_ca_certs``, ``ssl_ca_path``, ``ssl_ca_data`` | the system's | the trusted CAs, as a file, a folder or text |
| ``ssl_certfile``, ``ssl_keyfile``, ``ssl_password`` | none | the client certificate, its key, and the key's password |
| ``ssl_check_hostname`` | true | false accepts a certificate for another host |
| ``ssl_cert_reqs`` | ``required`` | ``none`` accepts any certificate |
| ``ssl_min_version`` | as in Python | a number from ``ssl.TLSVersion`` |
| ``ssl_ciphers`` | as in Python | the allowed ciphers |
| ``ssl_include_verify_flags`` | none | the ``ssl.VerifyFlags`` to turn on, such as ``VERIFY_X509_STRICT`` |
| ``ssl_exclude_verify_flags`` | none | the ``ssl.VerifyFlags`` to turn off |
| ``ssl_validate_ocsp``, ``ssl_validate_ocsp_stapled`` | false | checks for revoked certificates; not with asyncio |
| ``ssl_ocsp_expected_cert`` | none | the certificate to expect from the OCSP responder |

redis-py's other URL options are accepted too, but those for retries and health checks have no effect.

### Redis memory and eviction

While Redis is out of memory, locks can be renewed and released, but not acquired. Leave some memory spare, because work
that ``once`` has started is recorded even beyond ``maxmemory``. In a cluster, a full shard keeps accepting such records
if their locks are on a shard that has room.

A server that has a ``maxmemory`` and any policy other than ``noeviction`` can delete a held lock or a record of
``once``. A client's first lock therefore raises `Misuse` on such a server, unless you pass ``allow_eviction=True`` to
`connect`. That includes a server that names such a policy but hides its ``maxmemory``, such as Redis Enterprise. In a
cluster or a quorum, one such primary is enough for the error.

- Celery beat, APScheduler, ``running()`` and ``holdfast lead`` raise the error when they start. If the server is down
  then, the first three start anyway. When it answers, Celery beat exits with the error. APScheduler and ``running()``
  log the error, and run nothing until you correct the policy.
- Groups, rings, rate limits, the cache with its ``get_or_set``, and ``holdfast.compat`` work on such a server. So do
  ``ping``, the subcommands that only read, ``holdfast evict`` and ``holdfast handover``.
- A client checks the policy only once, with ``INFO``. It does not reject a server that hides the policy, a policy that
  is changed later, or a replica that takes over. It warns once if keys are evicted, but cannot tell which keys.

A lock that was used only once leaves nothing behind. Any other lock takes about 600 bytes until 80 s after its last
lease would have expired, and then 100 bytes for an hour. An election or a partition set keeps a few KB permanently, so
reuse their names. Reading all entries of a large cell blocks Redis, so read such a cell by its keys.

### The Redis clock

Leases and fencing tokens come from the server's clock, so run NTP there.

- If the clock jumps forward, leases expire early.
- If the clock jumps back, a dead holder's lock stays held until ``ttl_s`` after the next attempt to acquire it. A jump
  of more than an hour can lower the token of a lock that has been idle for an hour.
- A promoted replica can issue lower tokens if its clock is behind. It can also do so if it lacks the last writes and
  the primary's clock had just stopped or jumped back, because tokens then run up to 10 s ahead of the clock.

### Dead waiters on Redis

On a single server and with Sentinel, holdfast skips dead waiters for locks, semaphores and elections. Together they
delay the lock by one second. A waiter is considered dead if its notification connection is closed. A live waiter that
lacks this connection polls, and loses its place only if it cannot reach the server during that second.

- In a cluster, a dead waiter blocks the queue until its lease expires. On any server, it does so if it may have been
  told that it has the lock.
- It also does so while it still seems to be subscribed: after its machine has died, or if any client has a
  ``PSUBSCRIBE`` that matches ``holdfast:*``.
- The next live waiter can be up to ``ttl_s`` / 3 late if another waiter dies during that second, if it arrived just
  before a dead holder's lease expired, or if 256 dead waiters are ahead of it. Each further 256 can add a second.
- Behind a proxy that does not count subscribers, a client's first waits cost extra renewals.

### Redis replicas

Redis replies before it replicates, so a failover can lose a held lock. A primary that has been replaced also keeps
serving clients until it is told. The checks below make this rare, but only fencing protects your data.

- With ``redis://``, the client trusts every reply. If you run replicas yourself, give every client ``wait_replicas=1``,
  and point the other replicas and the DNS name at the new primary after a failover. Before Redis 7, scripts ignore
  ``min-replicas-to-write``.
- With Sentinel or a cluster, the client uses ``WAIT`` to ask all replicas to acknowledge each acquisition, renewal and
  cell access. That proves that no replica has taken over. These calls wait for the slowest replica, a hand-over takes
  one more request, and a silent replica costs 0.1 s once a second. ``wait_replicas=0`` turns the checks off.
- So that reads and refusals are acknowledged too, the client sends the replicas an empty message on ``holdfast:echo``
  with each request. In a cluster, or without the right to publish, it sends a write that changes nothing.
  With ``wait_replicas``, a write waits for the replicas twice: for itself, and then for that message.
- If a replica does not acknowledge a request, the sentinels or another primary must confirm that the server is still
  the primary. A failover can still lose that write.
- With ``wait_replicas=1``, one replica must acknowledge each grant and each write to a cell, or the call raises
  `Unavailable`. With ``redis://``, this includes renewals. Promoting a replica that lacks the write still loses it.

### Sentinel

List all sentinels in the URL. Clients use the primary that a majority of them names. The sentinels confirm a primary if
at least half of them name it and none knows of a failover away from it. So neither a planned failover nor a primary
that is cut off leads to a second holder.

- Before you run ``SENTINEL FAILOVER``, wait until ``ROLE`` shows that the replica has reached the primary's offset.
  Sentinel also promotes a lagging replica, and a restarted replica receives no writes for a second.
- If all sentinels are down, open connections keep working while all replicas acknowledge. New clients get
  `Unavailable`.
- If the announced addresses are unreachable, as behind Docker or NAT, pass
  ``Sentinel(..., force_master_ip=...).master_for(...)`` to `connect`. The client then connects to that host at the
  announced port. The sentinels must allow ``SENTINEL MASTER`` or ``SENTINEL MASTERS``.
- If all servers use the same port, ``force_master_ip`` may still lead to the former primary after a failover. Calls
  then wait until a sentinel confirms that server, which can take ten seconds.

### Strict replication

With Sentinel, two replicas and ``wait_replicas=strict``, a failover causes no recovery delay. One replica must then
acknowledge each grant, each renewal, and each write to a cell, including ``drop()``. A release needs no
acknowledgement. While no replica answers, calls raise `Unavailable` and leases expire.

Every five seconds, one active client notes the replicas' processes in the [marker](#data-loss-on-redis). After a
failover, the first client checks that none of those replicas was ahead of the new primary. The delay stays if:

- A client without the option has used the namespace in the last 15 minutes, even just to read. That includes
  ``holdfast status``, and any client that was made from a redis-py client, which cannot have the option.
- The promoted replica was behind the other one.
- A replica is down, has needed a full resynchronisation, or was added or restarted since the last note. The sentinels
  take up to ten seconds to report such a replica. If no client is active, the note is not renewed.
- Half of the sentinels do not answer, or do not allow ``SENTINEL MASTER`` and ``SENTINEL SLAVES``.

Further rules:

- Give the option to every client. A client of this version that lacks it counts no grant until one replica has noted
  that client, and repeats that every 7.5 minutes. A client of 0.7.0 does not, so it
  [can cause a second holder](../guarantees.md#on-the-server).
- A replica at a new address cannot acknowledge writes until it is in the note, which takes up to 15 s.
- After you remove a replica, run ``SENTINEL RESET`` on each sentinel. Leave ``REPLICAOF`` to the sentinels, and do not
  let one replica follow another.
- Other URLs refuse the option with `Misuse`. A plain URL names no replicas. In a cluster, replicas and hash slots move
  between shards, so a client cannot list all replicas that may have acknowledged a write.

### Redis Cluster

List some of the nodes in the URL. If a proxy makes the cluster look like one server, use ``redis://``.

- Each lock and each cell lives on one node, so a failover delays only that node's locks. If a node without a replica
  fails, calls for its locks and cells raise `Unavailable`.
- Calls wait while their hash slot is being moved, and a lease can expire in the meantime.
- If a replica does not acknowledge, another primary confirms each request. One primary is enough, because a primary
  that is cut off stops serving after ``cluster-node-timeout``.
- If the cluster has only one shard, set ``wait_replicas=1``. Only the replicas can report a takeover there, so a client
  that is cut off together with the old primary would keep using it.

### Data loss on Redis

Clients start a recovery delay when Redis may have lost data. They detect this with a *marker* key on each primary,
which they check on every new connection, and once a second while they are active.

Clients that were already using the server notice every event below. The table shows what *new* clients notice: those
that connect later, or that have been idle for 15 minutes. The *first request* is that of any client in the namespace.

| event | do new clients notice it? | the delay counts from |
| --- | --- | --- |
| an unplanned promotion, with Sentinel | yes | the failover |
| an unplanned promotion, without Sentinel | yes | the first request, however late |
| a restart from a snapshot, or without ``appendfsync always`` | yes | the server's start |
| a restart without data | only with ``recovery_s`` | the server's start; behind a proxy, the first request |
| another server at the address, or restored files | if it is younger than ``recovery_s`` | the first request |
| ``FLUSHALL`` | no, even with ``recovery_s`` | the first request |
| the clock jumps forward | no | the first request, for as long as the jump |

Once an active client has noticed a loss, new clients wait too. There are two exceptions: after a flush, new clients
wait only if they have ``recovery_s``, and after a clock jump they never wait.

- An event that breaks no connection can go unnoticed for a second, and locks are granted during that second. This
  applies to a flush, a clock jump, and a failover behind some proxies.
- Nobody notices that a single lock was evicted or deleted. An evicted marker causes no recovery delay.
- The marker expires after 15 minutes without use, so a snapshot often lacks it. A server that is less than 15 s old and
  has loaded keys is therefore treated as restarted. Redis 5 and 6 do not report loaded keys, so a new client notices
  them only while the keys outnumber the writes since the start. Set ``recovery_s`` to close that gap.
- If ``CONFIG GET`` is forbidden, clients without ``recovery_s`` assume that a server with an append-only file uses
  ``appendfsync always``.
- A primary that has replicas and restarts from a snapshot can look as if it had been promoted. Behind a proxy, a client
  whose own requests are missing from the snapshot counts the delay from the first request.

**A planned failover** with Sentinel or a cluster causes no recovery delay if the former primary proves that its
successor has every grant. Every server of the service or shard must answer, so a crash or a hang causes a delay, except
with [``wait_replicas=strict``](#strict-replication). Remove servers that are permanently gone, with ``SENTINEL RESET``
or ``CLUSTER FORGET``. About ten seconds after a failover, Sentinel replaces the former primary's data, and with it the
proof. If no client has made a request by then, the first client waits for the rest of the 15 s.

**Two events cause a delay although nothing was lost**, because Redis gives no proof: a clean restart without
``appendfsync always``, and a lossless failover behind ``redis://``. Only ``recovery_s=0`` removes that delay, and every
lost lock can then have two holders. If you use it, add fencing, and set ``wait_replicas`` to the number of replicas in
every client.

**If** ``INFO`` **is restricted**, clients notice less. Behind a proxy, ``INFO`` must describe the server that has the
locks.

- If ``INFO`` is forbidden only in scripts, clients send it directly, and the marker never expires.
- If it lacks ``master_replid2``, new clients miss a promotion. Other clients notice a promotion only if ``run_id``
  changes or the marker lacks their last check.
- If it is forbidden or lacks ``run_id``, clients notice only what the marker or the clock shows, and do not warn about
  evictions.

### Redis permissions

The manual has [the ACL rules](../managed-services.md#least-privilege) for a user with least privilege.

- Create the user on every server. To keep it across restarts, run ``ACL SAVE`` with an ``aclfile``, or add a ``user``
  line with the same rules to redis.conf.
- Keep ``-@dangerous`` after the other categories, because they grant ``FLUSHALL``, ``KEYS`` and ``CLIENT KILL``.
- ``holdfast status`` needs ``+scan``, which also reveals the names of other keys, but not their values.
- Without ``+config|get``, a quorum cannot store cells, and a key-value store treats every restart as data loss.
- Before Redis 7.2, the nodes of a cache that evicts need ``+restore``, or repairs lower the hit rate.

### Redis connections

An asyncio client opens one or two connections. A blocking client opens up to 64, or 16 to each server of a quorum.
Either kind adds up to 8 for renewals while replies are slow, and up to 4 to each sentinel or confirming primary.

- A blocking client closes a connection after 10 idle seconds, except its last one and its notification connection.
- If the server refuses a connection, a blocking client halves its number of connections for a while. It does not do so
  on a quorum with TLS.
- If a connection is silently dropped, the request is retried after half of its timeout. The client then tests its
  notification connection too, and replaces it in about a second if it is dead.
- With asyncio, a provider's ``get_credentials`` runs on the event loop, where it can delay every renewal. To avoid
  that, use a provider and a version of redis-py that both have ``get_credentials_async``.
- During a DNS outage, a cluster node whose name was never resolved is unreachable.
"""
