"""Internal. The etcd engine, which speaks gRPC and stores each claim as a key with an etcd lease.

The URL is ``etcd://user:password@host1:2379,host2,host3``, or ``etcds://`` for TLS. holdfast needs etcd 3.4 or later,
and no extra. List every server rather than a load balancer, so that clients can skip a silent or stray server.

| option with TLS | default | meaning |
| --- | --- | --- |
| ``ca`` | the system's | the file with the trusted CAs |
| ``cert``, ``key``, ``key_password`` | none | the client certificate, its key, and the key's password |
| ``verify`` | ``yes`` | ``no`` accepts any certificate |

etcd loses nothing while a majority of its servers is up. Without a majority, calls raise `Unavailable`, and leases
still expire on time. A leader that is cut off can answer keep-alives alone, so each renewal adds a linearizable read.

- Set ``--auto-compaction-retention``. Otherwise the history fills the storage, and locks can then be renewed and
  released, but not acquired. Do not use Kubernetes' own etcd, because filling it would block the whole cluster.
- The shortest ``ttl_s`` is 2 s, or 1.5 times ``--election-timeout`` if that is longer.
- ``lease.wanted`` reports waiters only after the first renewal.
- While etcd deletes the claims of a dead client, other writes wait. With tens of thousands of claims, that takes
  seconds.
- A proxy must support HTTP/2. etcd's gRPC proxy can delay a renewal by half a second.
- Each new connection reads the files ``cert`` and ``key`` again.
- A login in the URL also works while authentication is off. So give all clients their login first, and then run
  ``etcdctl auth enable``.
- Revoking an etcd lease frees its locks at once, and the holder finds out at its next renewal. The holder treats this
  as data loss if the history has been compacted since, or if the etcd lease never carried a lock.

### Leader changes on etcd

A new leader resets every etcd lease to its full time, and so does the restart of a single server. A dead holder's lock
then lasts up to one ``ttl_s`` longer, and a key of ``once`` up to one ``keep_s`` longer.

Calls that were made before the change stop counting against a rate limit by the clients' clocks. They do so at most a
quarter of the period late; that margin is at least 2 s and at most 30 s. Keep the clients' clocks within half of the
margin of each other, or such calls can stop counting too early or too late.

### Stray etcd servers

A server that comes back without its data and its list of peers starts a cluster of its own, in which every lock is
free. Clients therefore reject a cluster that has fewer than half as many members as the URL has addresses. Most
addresses must also report the same cluster id. If too few of them answer, those that do must all agree.

- List at least three addresses. Otherwise a new client cannot recognize a stray server.
- If a URL mixes two clusters that are both large enough, a new client that reaches only the wrong cluster uses it.
- While your cluster has only one member, shorten the URL. With three or more addresses, that server is rejected unless
  they all lead to it.

### Data loss on etcd

If all servers lose their data, or you restore a backup, locks are lost and fencing tokens fall. A client starts a
recovery delay if the cluster is new, if its revision or term has fallen, or if the server contradicts the client's own
leases. A lagging member causes no delay. Take these steps:

1. Give the cluster a new ``--initial-cluster-token``, so that it gets a new id. Otherwise a client misses the restore
   if the revision and the term catch up before it reconnects.
2. Keep the servers down for the longest ``ttl_s``, because a new client waits only if another client has already
   recorded the loss. Alternatively, set ``recovery_s``. etcd does not show when it was restored, so every new client
   then waits that long for its first lock.
3. Reset the fences in your database, or use [``tokens_above``](#common-options).

Leases in the backup stay valid. Locks that were released after the backup become free within 1.25 times ``ttl_s``.
"""
