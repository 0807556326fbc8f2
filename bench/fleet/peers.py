"""Benchmark workers that divide partitions among themselves with kazoo or tooz, for comparison with holdfast.

Neither library can be asked for the owner of a partition. So each worker logs the partitions that it believes it owns.

kazoo's SetPartitioner locks each partition, and releases all of them whenever a worker joins or leaves. With tooz's
partitioned groups, each worker builds a hash ring of the workers that it has seen.
"""

import threading
import time
from typing import Any

from holdfast.lab.rivals.base import session_s

from .member import NAME, Member

STABLE_S = 0.5
"""How long kazoo waits for stable membership before it distributes partitions. Its default is 30 s."""

POLL_S = 0.1
"""The seconds between calls of tooz's ``run_watchers()``, which notices who has joined or left a group. tooz expects
the application to make these calls.
"""


class Viewer(Member):
    """The base class of the benchmark workers that use kazoo or tooz.

    Those libraries cannot be asked for the owner of a partition. So each worker logs the
    partitions that it believes it owns.
    """

    def connect(self) -> None:
        self.mine: set[int] = set()
        self.everything = range(self.options["count"])

    def view(self, now_mine: set[int]) -> None:
        """Log the partitions that this process has gained and lost since the last call. ``now_mine`` is the set
        that it now believes it owns.
        """
        for partition in sorted(self.mine - now_mine):
            self.note("lost", partition, 0, why="told")
        for partition in sorted(now_mine - self.mine):
            self.note("own", partition, 0)
        self.mine = now_mine

    def join(self) -> None:
        threading.Thread(target=self.follow, daemon=True).start()

    def follow(self) -> None:
        raise NotImplementedError


class Kazoo(Viewer):
    """A benchmark worker that gets its share of the partitions from kazoo's SetPartitioner, following the
    recipe in kazoo's documentation.
    """

    def connect(self) -> None:
        from kazoo.client import KazooClient

        super().connect()
        hosts = self.url.partition("://")[2].partition("?")[0]
        self.client: Any = KazooClient(hosts, timeout=session_s(self.options["ttl_s"]))
        self.client.start(30)

    def follow(self) -> None:
        while True:
            partitioner = self.client.SetPartitioner(
                f"/{NAME}", self.everything, identifier=self.write.who, time_boundary=STABLE_S
            )
            while not partitioner.failed:
                if partitioner.release:
                    self.view(set())
                    partitioner.release_set()
                elif partitioner.acquired:
                    partitioner.state_change_event.clear()
                    if partitioner.acquired:
                        self.view(set(partitioner))
                        partitioner.state_change_event.wait()
                elif partitioner.allocating:
                    partitioner.wait_for_acquire(1)
            self.view(set())


class Tooz(Viewer):
    """A benchmark worker that joins a partitioned group of the tooz library to divide
    partitions with the other workers.
    """

    def connect(self) -> None:
        from tooz import coordination

        super().connect()
        self.coordinator = coordination.get_coordinator(self._where(), self.write.who.encode())
        self.coordinator.start(start_heart=True)

    def _where(self) -> str:
        scheme, _, rest = self.url.partition("://")
        host, expiry_s = rest.partition("?")[0], self.options["expiry_s"]
        return {
            "redis": f"redis://{host}?membership_timeout={expiry_s:g}&timeout={expiry_s:g}",
            "etcd": f"etcd3+http://{host}?membership_timeout={expiry_s:.0f}&timeout={expiry_s:.0f}",
            "zookeeper": f"kazoo://{host}?timeout={session_s(self.options['ttl_s']):.0f}",
        }[scheme]

    def follow(self) -> None:
        partitioner = self.coordinator.join_partitioned_group(NAME.encode())
        seen: set[object] = set()
        while True:
            try:
                self.coordinator.run_watchers()
            except Exception as trouble:  # the next iteration tries again
                self.write("note", text=repr(trouble))
            if seen != (members := set(partitioner.ring.nodes)):
                seen = members
                self.view({one for one in self.everything if partitioner.belongs_to_self(one)})
            time.sleep(POLL_S)


KINDS: dict[str, type[Member]] = {"kazoo": Kazoo, "tooz": Tooz}

ON = {"redis": ("tooz",), "zookeeper": ("kazoo", "tooz")}
"""The libraries that holdfast is compared with on each engine."""

TITLES = {"owner": "holdfast", "kazoo": "kazoo SetPartitioner", "tooz": "tooz partitioner"}
