"""The lock implementations that `python -m bench locks` compares on a single etcd server."""

import contextlib
import json
import re
import time
import urllib.request
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

from holdfast.lab.servers.etcd import EtcdServer

from ..server_cost.by_hand import OnEtcd
from . import HOLDFAST, CallPair, Engine, OneUseLock, Peer, beside_by_hand, difference, served, tooz

POLL_S = 0.1


@contextlib.contextmanager
def _floor(url: str) -> Iterator[Any]:
    """Provide the benchmark's baseline, the cheapest possible lock on etcd. Acquire and release are one bare
    transaction each, over one connection.
    """
    from holdfast.engines.etcd.connection import EtcdConnection
    from holdfast.engines.etcd.members import ClusterMembers
    from holdfast.engines.etcd.replies import checked
    from holdfast.engines.etcd.requests import KeyRange, absent, delete, grant, put, txn
    from holdfast.engines.etcd.target import target_at

    connection = EtcdConnection(ClusterMembers(target_at(url)), 5)
    lease, key = checked(connection.exchange([grant(3600)], 5)[0]).id, b"bench/floor"
    take, give = txn([absent(KeyRange(key))], [put(key, b"me", lease)]), txn([], [delete(KeyRange(key))])
    yield CallPair(
        lambda: checked(connection.exchange([take], 5)[0]), lambda: checked(connection.exchange([give], 5)[0])
    )
    connection.close()


@contextlib.contextmanager
def _etcd3gw(url: str) -> Iterator[Any]:
    import etcd3gw

    where: Any = urlsplit(url)
    client = etcd3gw.client(host=where.hostname, port=where.port)
    yield OneUseLock(lambda: PollingLock(client.lock("etcd3gw", ttl=15)))
    client.session.close()


class PollingLock:
    """A wrapper that makes etcd3gw's lock blocking. etcd3gw's own ``acquire`` never waits, so the wrapper polls it, as
    any application would have to.
    """

    def __init__(self, lock: Any) -> None:
        self._try_acquire, self.release = lock.acquire, lock.release

    def acquire(self) -> None:
        while not self._try_acquire():
            time.sleep(POLL_S)


def _page(url: str, path: str) -> str:
    with urllib.request.urlopen(f"{url.replace('etcd://', 'http://')}/{path}") as reply:
        return str(reply.read().decode())


def _messages(url: str) -> int:
    """Return how many gRPC messages the etcd server has received. Requests that arrive through its
    JSON gateway are included.
    """
    found = re.findall(r"^grpc_server_msg_received_total\{.*\} (\S+)$", _page(url, "metrics"), re.MULTILINE)
    return int(sum(map(float, found)))


def _used_bytes(url: str) -> int:
    """Return the size of the database. It includes deleted keys until somebody compacts its history."""
    time.sleep(0.2)  # etcd writes to its database ten times a second
    found = re.search(r"^etcd_mvcc_db_total_size_in_use_in_bytes (\S+)$", _page(url, "metrics"), re.MULTILINE)
    assert found
    return int(float(found[1]))


ENGINE = Engine(
    "etcd",
    "etcd",
    lambda: served(EtcdServer),
    (
        Peer("floor", _floor, use="pair", baseline=True),
        *HOLDFAST,
        Peer("etcd3gw, 0.1 s", _etcd3gw),
        Peer("tooz", lambda url: tooz(url.replace("etcd://", "etcd3+http://"))),
    ),
    "floor",
    "two bare transactions over one connection: a key put on a lease if it is not there, and deleted",
    lambda url: f"etcd {json.loads(_page(url, 'version'))['etcdserver']}, nothing forced to the disk",
    lambda url: difference(lambda: _messages(url)),
    by_name=beside_by_hand(OnEtcd),
    used_bytes=_used_bytes,
)
