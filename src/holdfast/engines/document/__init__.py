"""Locks on any backend that can compare and swap. `DocumentStore` says what a backend has to do.

### Document stores

[MySQL](#mysql), [MongoDB](#mongodb), [Kubernetes](#kubernetes), [DynamoDB](#dynamodb), [S3](#s3), [Consul](#consul) and
your own subclasses of `DocumentStore` share one engine. It keeps each lock and each cell in a small document, and
changes that document by compare-and-swap.

**Requests.** Acquiring and releasing a free lock takes two writes. So does a hand-over, however many clients are
waiting. Each holder and each waiter writes once every ``ttl_s`` / 3, which is 720 times an hour by default. Polling
adds up to 2,500 reads an hour. A member of a partition set writes as often as one holder, and each of its first 249
partitions adds one read to a renewal, and an occasional write.

**Contention.** Only one write to a lock succeeds at a time. So waiters lose their places if one lock has too many of
them, or if the store is short of CPU. Raise ``ttl_s``, or use Redis.

- On a slow store, make ``ttl_s`` long enough for ten writes by each client of a lock. The default ``patience_s`` of 5 s
  is enough for writes that take 3 s.
- Clients queue in the order of their first successful writes, which can take seconds on a busy lock. A client that
  loses every race for longer than its ``patience_s`` raises `Unavailable`.

**Clocks.** Leases expire by the store's clock, so run NTP on its servers. If their clocks jump forward or disagree,
leases end early by that amount. The lock can then have a second holder until the first holder next renews, and only
fencing protects your data. A client machine that is restored from a snapshot must set its wall clock first.

- MySQL with one primary gives an *exact* time. A dead holder's lock is free ``ttl_s`` after its last renewal. If the
  clock jumps back, the lock lasts at most one ``ttl_s`` longer.
- The other stores give a *rough* time, which tolerates an error of 24 s. A new client gets a dead holder's lock 30 s
  after it expires, or after the client itself has waited for ``ttl_s``. A waiter counts from when it saw the last
  renewal, which can be ``ttl_s`` / 3 late on Consul, DynamoDB and S3. If the clock jumps back, the lock lasts at most
  ``ttl_s`` plus 80 s longer. A rate limit's ``take()`` may refuse a new process for 30 s too long; ``wait()`` polls,
  and loses less time.
- On a store *without a clock*, a machine gets a dead holder's lock only ``ttl_s`` after its own first attempt. A job
  that tries once from a new machine each time, as in CI or a serverless function, never gets that lock.

**Cleanup.** Clients that are allowed to list the store delete unused locks as they work: after a second with an exact
time, and after an hour with a rough time. Without a clock, unused locks can stay for a day, and the locks of dead
holders are never deleted. For each new record of ``once``, a client spends about six requests on deleting expired
records. About one expired record remains for every three live ones, or more if the store is large and each process
creates only a few.

**Data loss.** A client starts a recovery delay if a lock's token has fallen, or if the lock's document has vanished
unexpectedly. A client cannot notice the loss of writes that it never saw, so a new client notices nothing.

- With ``recovery_s``, a new client waits until the document ``holdfast`` is that old, by the clients' clocks.
- On MySQL, a new client also observes a recovery delay that an active client has recorded after a failover or a
  restore, but not after the table was emptied.
- With a rough time, a client that notices a loss up to 40 s after the first client waits longer than the others.
- Stop all clients before you restore Kubernetes' etcd or Consul's data folder. These stores then reuse version numbers,
  so a running client could overwrite newer documents.
"""

from ...continuity import Continuity
from ..common.facts import ServerAccess
from .store import AdvisoryLocks, Document, DocumentStore, DocumentWatch, Throttled

__all__ = ["AdvisoryLocks", "Continuity", "Document", "DocumentStore", "DocumentWatch", "ServerAccess", "Throttled"]
