"""Internal. The ZooKeeper engine, which implements locks with ephemeral sequential nodes.

The URL is ``zookeeper://user:password@host1:2181,host2,host3/chroot``, or ``zookeepers://`` for TLS. holdfast needs
ZooKeeper 3.5.3 or later, and the extra ``zookeeper``. It stores everything under the URL's path, which must exist. List
every server rather than a load balancer, so that clients can skip a silent or stray server.

| option | default | meaning |
| --- | --- | --- |
| ``ttl_s`` | 15 | the default length of a lease, in seconds |
| ``session_timeout_s`` | 24 | an alternative to ``ttl_s``: the session timeout is 1.5 times ``ttl_s``, plus 1.5 s |
| ``acl`` | ``creator`` with a login, else ``open`` | who may access holdfast's znodes: this user, or everybody |
| ``jute_maxbuffer`` | 1048575 | the servers' ``jute.maxbuffer``, which [limits sizes](#size-limits-on-zookeeper) |

| option with TLS | default | meaning |
| --- | --- | --- |
| ``ca`` | the system's | the file with the trusted CAs |
| ``cert``, ``key``, ``key_password`` | none | the client certificate, its key, and the key's password |
| ``verify`` | ``yes`` | ``no`` accepts any certificate |

ZooKeeper loses nothing while a majority of its servers is up. Without a majority, calls raise `Unavailable`, and leases
still expire on time. A leader that is cut off can answer ``sync`` alone, so each renewal is a logged transaction, which
covers up to 100 locks. Listings and cell reads do use ``sync``, and can be stale for ``syncLimit`` ticks.

### Sessions and logins

- The server's maximum session timeout limits ``ttl_s``, to 25 s with the default ``tickTime`` of 2 s. A longer
  ``ttl_s`` is rejected.
- A dead holder blocks its lock for one session timeout. ``session_timeout_s=10`` gives kazoo's default, but a lease
  then lasts only 5.7 s, so a pause or a failover of about 4 s can cost a holder its lock.
- Use only a few different values of ``ttl_s``. Each value needs its own session and thread, and one of the 60
  connections that ``maxClientCnxns`` allows a machine by default.
- Callers that share a claim get their tokens from empty transactions: one for each caller, and at most 64 at a time.
  These add to the transaction log, but store nothing.
- Keep ``syncLimit`` times ``tickTime`` below half of ``ttl_s``. A hung leader is replaced only after that time, which
  is 10 s in ZooKeeper's sample configuration.
- If you set ``localSessionsEnabled``, also set ``localSessionsUpgradingEnabled``.
- When a connection breaks, leases are ``UNSURE`` until a server confirms the session.
- ``lease.wanted`` reports waiters only after the first renewal.
- A wrong password is noticed only when the client accesses a protected znode. Only ``zookeepers://`` encrypts
  passwords. A password cannot be rotated, because znodes are tied to the password that created them.
- The client that creates a namespace sets its ACL. In an open namespace, the notices of a recovery delay are open too,
  whatever ``acl`` says, because every client has to see them. A client with a login needs ``acl=open`` to share locks
  with anonymous clients.
- For SASL, install ``pure-sasl``, and pass `connect` a ``KazooClient`` with ``sasl_options``. You need not start that
  client, and its ``timeout`` becomes the session timeout. Set ``default_acl=CREATOR_ALL_ACL`` to keep other users out.

### Locks per session

One session can hold or wait for about 20,000 locks and partitions with names of 30 characters. Each ``ttl_s`` has its
own session, and so its own limit. Keys of ``once``, rate limits and cells do not count.

The limit protects the servers. Since version 3.6, ZooKeeper ends a session with one transaction that lists all its
ephemeral znodes. If that transaction is too large, the ensemble loses its quorum, and a server that has logged it does
not start again (ZOOKEEPER-4306). holdfast therefore keeps each session within 2,080,000 bytes, on 3.5 too. Each lock
takes about 70 bytes, plus its name, the namespace and the chroot. In the name and the namespace, a slash or a byte that
needs percent-encoding counts three times.

- A lock that does not fit raises `Misuse`. Release other locks, shorten the names, or use several clients. A release is
  never refused.
- A member of a partition set keeps the partitions that fit, and logs a warning. Its other partitions have no owner
  until you add members.
- While a client's session is full, its failed ``try_acquire()`` does not set the holder's ``lease.wanted``.

### Size limits on ZooKeeper

A server hangs up at a request that exceeds its ``jute.maxbuffer``, so holdfast raises `Misuse` instead of sending one.
If you have changed that setting, give the lowest value of any server as ``jute_maxbuffer``. If
``jute.maxbuffer.extrasize`` is set lower than that, give the mean of the two settings. A value that is too high leaves
the servers unprotected. A ``KazooClient`` cannot carry this option.

| bytes in | by default | with ``jute_maxbuffer`` |
| --- | --- | --- |
| one ``put``, or a compressed record | 1,040,000 | 8,575 less than the option |
| a cell's value or entry | 500,000 | rises in proportion, and is at most 90 % of a ``put`` |
| a result of ``once`` | 262,144 | at most as much as a value |
| the [locks of a session](#locks-per-session) | 2,080,000 | almost twice the option |

Names, payloads and listings have the same limits with every buffer size.

### Large semaphores, groups and cells

- Keep a semaphore, or the readers of a lock, to a few hundred clients. An acquisition reads about 50 bytes for each
  existing claim, unless the same client made the previous acquisition. A renewal reads the claims only after a change.
- Joining a group and staying in it cost the same at any size. Each client that watches the group reads the member list
  after each change.
- If a cell has more than about 10,000 entries and is being written, read it by its keys. Reading the whole cell takes
  one request for each entry, and starts again after each write. Renewals are sent between those requests, unless the
  same client keeps writing that cell.
- A cell's ``put`` is one transaction, and the client's renewals wait for it.

### Records and quotas

The records of ``once`` and of rate limits are persistent znodes, so the session timeout does not limit ``keep_s`` or
``per_s``. Never delete holdfast's znodes by hand: that frees held locks, and lets finished work run again.

- ZooKeeper keeps all records in memory. With the default heap of 1 GB, plan for up to about 100,000 live keys, and for
  fewer if results are large.
- Keep a rate limit's ``calls`` at 500 or less, because each call rewrites all calls of the period. A higher limit logs
  a warning.
- Set ``autopurge.purgeInterval``. Every call adds to the transaction log, even a duplicate or a refused call.
- Use one login for all records of a namespace. Other logins are refused, and their ``status`` omits the records.
- Records expire by the leader's clock. If a new leader's clock is ahead, they expire early by that amount. Expired
  records stay until a client adds a key, or until they fill a quota.
- With ``enforceQuota``, a call that would exceed a hard quota raises `Unavailable`, but holders can still renew and
  release their locks. Raise the quota with ``setquota``, or drop cells that you do not need.
- Leave room in the quota. A record takes two znodes, and needs a third while it is changed. If the lock of ``once``
  fits but its record does not, the call raises `OutcomeUnknown`, and a duplicate may run the work again.
- With several servers, clients add up to eight [empty znodes](#data-loss-on-zookeeper) to each namespace over time.
  Count them in the quota.
- A request that the server throttles (``throttledOpWaitTime``) is retried for ``patience_s``.

### Data loss on ZooKeeper

The rules for [stray etcd servers](#stray-etcd-servers) apply here too, except that ZooKeeper has no cluster id. So any
client can be misled by a URL that mixes two ensembles that are both large enough.

If all servers lose their data, or you restore a backup, locks are lost and fencing tokens fall. A client starts a
recovery delay if the ensemble is new, if its zxid has fallen, or if the server contradicts the client's own leases. An
eviction while the client is reconnecting looks the same. A lagging server causes no delay.

With several servers, zxids rise even after a restore. So each client writes one of the eight znodes ``epoch-N`` when it
connects, and once a minute while it is active. It starts the delay if that write is missing later. A forked child
checks its parent's writes. The delay begins when the first client notices the loss, even if that is much later.

When you restore a backup:

1. Keep the servers down for the longest ``ttl_s``. A new client waits only if another client has recorded the loss
   before it connects, and an idle or forked client can miss the loss too. Alternatively, set ``recovery_s``. ZooKeeper
   does not show when it was restored, so every new client then waits that long for its first lock.
2. Reset the fences in your database, or use [``tokens_above``](#common-options).

Leases in the backup stay valid. Locks that were released after the backup become free at once, or on ZooKeeper 3.5 when
their client closes. Run NTP on the servers, because a new leader whose clock is ahead shortens the recovery delay.
"""
