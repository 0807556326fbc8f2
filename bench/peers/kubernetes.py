"""The locks on one API server of Kubernetes."""

from __future__ import annotations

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
from ..server_time import PROCESSES, processes_of
from . import HOLDFAST, CallPair, Engine, Peer


@contextlib.contextmanager
def _serve() -> Iterator[str]:
    with serving(KubernetesServer) as server:
        url = server.new_url()
        PROCESSES[url] = processes_of(server, server.etcd)
        yield url


@contextlib.contextmanager
def _configured(url: str) -> Iterator[str]:
    """Let the official client of Kubernetes use the server at ``url``, and yield the name of the namespace there.

    sherlock loads the user's own kubeconfig, and tooz has no option against that. Neither may reach a real cluster.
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
        # This driver needs no heartbeat, and accepts the name only as a text.
        lock = coordination.get_coordinator(f"kubernetes://?namespace={namespace}", b"bench").get_lock("tooz")
    yield CallPair(lambda: lock.acquire(60, expire=15), lock.release)


@contextlib.contextmanager
def _floor(url: str) -> Iterator[Any]:
    """Yield the simplest possible lock, as a lower limit: two updates of one object."""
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
