"""Run one workload of a soak test, and check for leaks of memory, threads, file descriptors and server entries.

Usage after a third of the operations is compared with usage after all of them. Then the clients are closed, and usage
is compared with that at the start.
"""

import time
from collections.abc import Iterable
from typing import NamedTuple

from .client import Client, Failed
from .limits import CUT_OFF, LIMITS, NAME, RETURNED, WAIT, Figures, grown
from .site import Site
from .work import Held, Work

SETTLE_S = 6.0
"""Seconds to pause before measuring the baseline for a leak check. A cancelled call's timer can linger for 5 s."""

SAMPLE_S = 0.5
"""The longest pause between two measurements of something that seems to have grown.

Each round of renewals may open connections for seconds. Rarer measurements could all miss the time between two rounds.
"""

REMOVED_S = 240.0
"""How many seconds the test waits for clients to delete a tenth of the server's expired entries.

The wait starts when the test has backdated the entries.
"""

REUSED = 64
"""How many names the client uses again in each round of that wait.

In a document store, each release deletes one old queue. A closing client sweeps only for a second, which on a busy
machine is over after the listing.
"""

LEASE_S = 15.0
RENEWAL_S = LEASE_S / 3
"""The time between two renewals of a lease with the default length."""

WARM_S = 1.5 * RENEWAL_S
"""Seconds to wait until every lock's lease has been renewed at least once.

A lease uses less memory before its first renewal, so an earlier baseline would be too low.
"""

FEW_S = 2 * LEASE_S
"""The most seconds for which the test holds only a quarter of its locks, before it acquires the rest.

This gives a baseline for the CPU time per held lock.
"""

TAKEN_S = 300.0
"""Seconds that the soak test allows for acquiring the locks that it is going to hold.

If the locks are to be held for longer than this, the holding time is the limit instead.
"""

SUPERLINEAR = 2.0
"""The largest factor by which CPU time per held lock may rise when the test holds four times as many locks."""

NOTICED_CPU_S = 1.0
"""The test checks how CPU time grows with the number of locks only if both samples exceed this many seconds.

Smaller samples are lost in the noise of the process's other work.
"""


class Cpu(NamedTuple):
    """The CPU time of the client and the server, in seconds."""

    client: float
    server: float

    def since(self, before: Cpu) -> Cpu:
        """Return the CPU time used since an earlier moment."""
        return Cpu(self.client - before.client, self.server - before.server)


class Kept(NamedTuple):
    """A measurement of the CPU time spent on renewing ``locks`` held locks over a period of ``seconds``."""

    locks: int
    seconds: float
    cpu: Cpu

    @property
    def each_ms(self) -> float:
        """The CPU time to keep one lock for a minute, in milliseconds."""
        return sum(self.cpu) * 60e3 / self.seconds / max(1, self.locks)


class Soaked(NamedTuple):
    """The results of running one soak test workload on one engine. It passed if ``problems`` is empty."""

    operations: int
    seconds: float
    cpu: Cpu
    figures: tuple[Figures, ...]
    """Snapshots of resource usage: at the start, after a third of the run, at its end, and
    after closing the clients.
    """
    problems: tuple[str, ...]
    kept: tuple[Kept, ...] = ()


class Soak:
    """Runs one soak test workload on one engine, measures resource usage, and records any leaks that it finds."""

    def __init__(self, site: Site, client: Client, work: type[Work], patience_s: float) -> None:
        self.site, self.client, self.patience_s = site, client, patience_s
        tombstones = CUT_OFF * work.cut_off + WAIT * (1 - work.cut_off)
        self.expiring = NAME * (work.names and site.keeps_names) + tombstones * work.gives_up
        self.began = time.monotonic()
        self.problems: dict[str, str] = {}
        self.kept: list[Kept] = []
        self.operations = 0
        self.figures = [self.resources()]
        self.cpu_before = self.spent()

    def resources(self) -> Figures:
        """Return the client's current memory, threads and open files, and the server's memory and entry counts."""
        own = self.client.own()
        stored = own.stored or self.site.stored()
        return Figures(own.memory_mb, own.objects, own.descriptors, own.threads, self.site.memory_mb(), *stored)

    def spent(self) -> Cpu:
        """Return the CPU time that the client and the server have used so far."""
        self.cpu = Cpu(self.client.cpu_s(), self.site.cpu_s())
        return self.cpu

    def compare(self, before: Figures, operations: int, fields: Iterable[str] = LIMITS, when: str = "") -> None:
        """Record a problem for each resource, such as memory, that has grown too much since the snapshot ``before``.

        Growth can be temporary, so keep measuring for about ``self.patience_s`` seconds before recording it.
        ``operations`` is how many operations ran since the snapshot. ``fields`` names the resources to check, and
        ``when`` is a prefix for the messages.
        """
        until, pause_s = time.monotonic() + self.patience_s, 0.05
        while True:
            now = self.resources()
            found = list(grown(before, now, operations, expiring=self.expiring, fields=fields))
            if not found or time.monotonic() >= until:
                break
            self.client.idle(pause_s := min(2 * pause_s, SAMPLE_S))
        self.figures.append(now)
        for one in found:
            self.problems.setdefault(one.limit.what, when + str(one))

    def churn(self, count: int) -> None:
        """Run ``count`` operations of the workload, such as acquiring and releasing a lock, and check for leaks.

        Resource usage after the first third of them is the baseline.
        """
        warm_up = count // 3
        self.operations += self.client.do(range(warm_up))
        self.client.idle(min(SETTLE_S, self.patience_s))
        self.figures.append(self.resources())
        self.operations += self.client.do(range(warm_up, count))
        self.compare(self.figures[-1], count - warm_up)

    def outlive(self) -> None:
        """Backdate the server's entries for unused locks, and check that clients then delete them.

        Does nothing on engines where the server expires such entries itself.
        """
        if not self.site.age():
            return
        until, before = time.monotonic() + REMOVED_S, self.site.stored().expiring
        while (left := self.site.stored().expiring) > max(0.9 * before, LIMITS["lasting"].free):
            if time.monotonic() >= until:
                self.problems["old"] = (
                    f"{left:,} of {before:,} old entries were not removed, though clients are working"
                )
                return
            self.client.idle(1)
            # Cleanup must work even if no new names appear.
            self.client.do(range(min(REUSED, 1 + self.operations // 10)))
            self.site.visit()

    def hold(self, count: int, seconds: float) -> None:
        """Acquire ``count`` locks and hold them for ``seconds`` seconds.

        Record a problem if resources leak, a lock is lost, or the CPU time per lock rises too
        much with the number of locks.
        """
        few = count // 4
        self.operations += self.client.do(range(few))
        self.keep(min(FEW_S, seconds / 4))
        self.operations += self.client.do(range(few, count), until=time.monotonic() + max(TAKEN_S, seconds))
        if self.operations < count:
            self.problems["taken"] = f"only {self.operations:,} of {count:,} locks could be taken in that time"
        warm_up = max(seconds / 3, min(WARM_S, seconds / 2))
        self.keep(warm_up)
        self.figures.append(self.resources())
        self.keep(seconds - warm_up)
        self.compare(self.figures[-1], int(self.operations * (seconds - warm_up) / RENEWAL_S))
        few_kept, all_kept = self.kept[0], self.kept[-1]
        noticed = min(sum(few_kept.cpu), sum(all_kept.cpu)) > NOTICED_CPU_S
        if lost := self.client.lost():
            self.problems["lost"] = f"{lost:,} of {self.operations:,} locks were lost, or could not be taken"
        elif noticed and all_kept.each_ms > SUPERLINEAR * few_kept.each_ms:
            self.problems["cpu"] = (
                f"the processor time to keep one lock for a minute grew from {few_kept.each_ms:.2g} ms of "
                f"{few_kept.locks:,} locks to {all_kept.each_ms:.2g} ms of {all_kept.locks:,}"
            )

    def keep(self, seconds: float) -> None:
        """Sleep for ``seconds`` while the client holds its locks, and record the CPU time
        that client and server use.
        """
        before, began = self.spent(), time.monotonic()
        self.client.idle(seconds)
        cpu, elapsed_s = self.spent().since(before), time.monotonic() - began
        self.kept.append(Kept(self.operations - self.client.lost(), elapsed_s, cpu))

    def end(self) -> None:
        """Close the clients, and check that their resources were released."""
        self.client.close()
        self.compare(self.figures[0], self.operations, RETURNED, "after its clients were closed, ")
        self.spent()

    def result(self) -> Soaked:
        """Return the measurements and problems that this soak test run has recorded so far."""
        return Soaked(
            self.operations,
            time.monotonic() - self.began,
            self.cpu.since(self.cpu_before),
            tuple(self.figures),
            tuple(self.problems.values()),
            tuple(self.kept),
        )


def soak(site: Site, work: type[Work], count: int, *, hold_s: float = 0.0, patience_s: float) -> Soaked:
    """Run the workload ``work`` against the servers of ``site``, check for resource leaks, and return the results.

    Most workloads perform ``count`` operations. `Held` instead holds ``count`` locks for ``hold_s`` seconds.

    Extra resource usage counts as a leak only if it lasts for ``patience_s`` seconds. This gives a thread
    time to exit, for example.
    """
    with Client(work, site.url) as client:
        one = Soak(site, client, work, patience_s)
        try:
            if issubclass(work, Held):
                one.hold(count, hold_s)
            else:
                one.churn(count)
                if work.names:
                    one.outlive()
                if client.lost():
                    one.problems["lost"] = "a lock that others waited for was lost"
            one.end()
        except Failed as trouble:
            one.problems["failed"] = str(trouble)
        return one.result()
