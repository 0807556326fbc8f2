"""The lock implementations that `python -m bench locks` compares on a single Kubernetes API server."""

import contextlib
import functools
import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

from holdfast.engines.document.stores.kubernetes import KubernetesStore
from holdfast.lab.servers.kubernetes import KubernetesServer

from ..common import serving
from ..common.server_time import PROCESSES, processes_of
from . import HOLDFAST, CallPair, Engine, Peer


@contextlib.contextmanager
def _serve() -> Iterator[str]:
    with serving(KubernetesServer) as server:
        url = server.new_url()
        PROCESSES[url] = processes_of(server, server.etcd)
        yield url


@contextlib.contextmanager
def _configured(url: str) -> Iterator[str]:
    """Point the official Kubernetes client at the test server ``url`` during the ``with`` block. Yield the name of the
    Kubernetes namespace to use.

    The lock libraries sherlock and tooz would otherwise load the user's own kubeconfig. A benchmark must
    never touch a real cluster.
    """
    from kubernetes import config

    file = Path(url.partition("kubeconfig=")[2])
    with mock.patch.object(config, "load_config", functools.partial(config.load_kube_config, str(file))):
        yield file.stem


@contextlib.contextmanager
def _sherlock(url: str) -> Iterator[Any]:
    import sherlock

    with _configured(url) as namespace:
        lock = sherlock.KubernetesLock("sherlock", namespace, expire=15, timeout=60)
    with lock.client.api_client:
        yield lock


@contextlib.contextmanager
def _tooz(url: str) -> Iterator[Any]:
    from tooz import coordination

    with _configured(url) as namespace:
        # tooz's Kubernetes driver needs no heartbeat. It takes the lock's name only as str, not as bytes.
        lock = coordination.get_coordinator(f"kubernetes://?namespace={namespace}", b"bench").get_lock("tooz")
    yield CallPair(lambda: lock.acquire(60, expire=15), lock.release)


@contextlib.contextmanager
def _floor(url: str) -> Iterator[Any]:
    """Provide the benchmark's baseline for the minimum cost of a lock on Kubernetes. Acquire and release each just
    update one object on the API server.
    """
    store = KubernetesStore(url)
    version = store.write("floor", "{}", None, 9)

    def update() -> None:
        nonlocal version
        version = store.write("floor", json.dumps({"at": time.time(), "fill": "x" * 400}), version, 9)

    yield CallPair(update, update)
    store.close()


def _version(url: str) -> str:
    store = KubernetesStore(url)
    with contextlib.closing(store):
        return f"Kubernetes {store.settings(9)['version'].removeprefix('v')}"


ENGINE = Engine(
    "kubernetes",
    "Kubernetes",
    _serve,
    (Peer("floor", _floor, use="pair", baseline=True), *HOLDFAST, Peer("sherlock", _sherlock), Peer("tooz", _tooz)),
    "floor",
    "two updates of one Lease object",
    _version,
    stretch=3,
)
