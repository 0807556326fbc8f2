"""What simulated clients do. Each recipe has a file, listed in ``protocols``.

Each workload's class says what its hosts do. Besides the common checks, these are made:

- ``lock``, ``long-holds``, ``sticky``, ``contention``, ``rwlock``, ``crowd``, ``semaphore``: no update is lost; the
  larger of two sizes is never exceeded.
- ``lock-uses``, ``rwlock-uses``, ``threads``, ``extend``, ``claimants``, ``detach``: the API's promises; the order of
  hooks; whose work may reenter; how long leases last.
- ``rush``: in cohorts and overload, each lease has its options, a process keeps its order, and no outage is made up.
- ``batches``: an item runs at most once, and never if refused; its caller gets its outcome, after the release.
- ``mistakes``: each is refused with its reason, and changes nothing.
- ``pauses``: a free lock is withheld only after a loss, and until one deadline for all; a forgotten holder stops first.
- ``hangs``: soon after a hang of several TTLs, no abandoned request keeps a free lock busy.
- ``services``: the manual's programs complete work again after the faults, which include lost writes to cells.
- ``partition-loops``: the same for a loop over `Share.owned`, and no partition is released during its batch.
- ``several``, ``both``: no deadlock; all or none.
- ``rate``: no period has too many calls.
- ``once``, ``once-per``, ``queued-once``: no second run while a record lasts; no tick is dropped; results are the
  key's.
- ``barrier``, ``latch``, ``worker-ids``: a round has exactly its parties; no count or opening is lost; no free number
  is skipped.
- ``evictions``, ``hand-over``: only the one that is meant leaves, in time; the named successor leads.
- ``election``, ``leader-records``, ``lost-leaders``: observers see leaders and updates in order; no whole step of work
  follows a loss.
- ``cells``, ``cell-entries``: linearizability; a put is atomic.
- ``group``, ``health``, ``ring``: watchers end with the true members; only the dead are suspected; no outage drops a
  live node.
- ``router``: one failing node fails no repeatable call, and any other is sent once; trials, the budget,
  ``max_avoided``.
- ``partitions``, ``balancing``: no checkpoint is lost; the shares are right in the end. In ``partitions``, a member
  that comes back within its grace is not given up.
- ``store``, ``store-list``, ``store-restores``, ``store-hours``, ``store-days``: each key is linearizable, through
  losses of data, snapshots and purges.
- ``store-fills``: the same, and each node gets its vote back, though no maintainer lives as long as a fill takes.
- ``store-progress``: a repair, purge, move, fill or ``clear()`` ends beside busy keys, in distant programs that live
  for a minute.
- ``store-edits``: 30 seconds after an edited list of a cache's servers is deployed, no replica has an outdated value.
- ``store-cache``, ``store-counter``, ``strict-counter``: reads are at most five seconds old; each count is unique, and
  none is lost.
- ``cache-refills``, ``strict-refills``: no fill stores a value from before a deletion.
"""
