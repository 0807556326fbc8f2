"""holdfast's Leases tell other programs the truth, keep what those add, and can be shared with their elections."""

import contextlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import holdfast
from holdfast import Misuse, Unavailable
from holdfast.engines.document.names import key_of
from holdfast.engines.document.stores.kubernetes import KubernetesStore
from holdfast.lab.servers import eventually
from holdfast.lab.servers.kubernetes import KubernetesServer
from tests.support.client_control import renew_now

pytestmark = pytest.mark.live

KEY = key_of("queue", "", "lock:x")
LOCK = f"holdfast.{KEY}"
DATE = "2020-01-01T00:00:00.000000Z"


class Cluster:
    """A namespace as another program sees it, and clients of holdfast there."""

    def __init__(self, server: KubernetesServer, stack: contextlib.ExitStack) -> None:
        self._server, self._stack = server, stack
        space = server.new_namespace()
        self.url = f"kubernetes://?kubeconfig={server.kubeconfig(space)}"
        self._path = f"/apis/coordination.k8s.io/v1/namespaces/{space}/leases"

    def connect(self, options: str = "", patience_s: float = 60.0) -> Any:
        return self._stack.enter_context(holdfast.connect(self.url + options, patience_s=patience_s, owner="ada"))

    def create(self, name: str, **spec: Any) -> None:
        self._server.create(self._path, "Lease", name, spec=spec)

    def get(self, name: str) -> Any:
        return self._server.request("GET", f"{self._path}/{name}")[1]

    def edit(self, name: str, change: Callable[[Any], object]) -> None:
        def attempt() -> bool:
            change(lease := self.get(name))
            return self._server.request("PUT", f"{self._path}/{name}", lease)[0] == 200

        eventually(attempt)


@pytest.fixture
def cluster(kubernetes_session: KubernetesServer) -> Iterator[Cluster]:
    with contextlib.ExitStack() as stack:
        yield Cluster(kubernetes_session, stack)


def test_the_spec_changes_with_the_holder_and_its_renewals_only(cluster: Cluster) -> None:
    client = cluster.connect()
    with client.lock("x", ttl_s=599.5):
        first = cluster.get(LOCK)["spec"]
        times = {"acquireTime": first["renewTime"], "renewTime": first["renewTime"]}
        assert first == {"holderIdentity": "ada", "leaseDurationSeconds": 600, "leaseTransitions": 0, **times}
        assert cluster.connect().lock("x").try_acquire() is None  # it writes that the lock is wanted
        assert cluster.get(LOCK)["spec"] == first
        eventually(lambda: renew_now(client) and cluster.get(LOCK)["spec"]["renewTime"] != first["renewTime"])
        assert cluster.get(LOCK)["spec"] | times == first
    assert "holderIdentity" not in cluster.get(LOCK)["spec"]
    with client.lock("x", ttl_s=600):
        assert cluster.get(LOCK)["spec"]["leaseTransitions"] == 1


def test_what_others_add_to_a_lease_stays(cluster: Cluster) -> None:
    owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": "shop", "uid": "1"}

    def add(lease: Any) -> None:
        lease["metadata"]["labels"]["team"] = "shop"
        lease["metadata"]["annotations"]["note"] = "é"
        lease["metadata"] |= {"ownerReferences": [owner], "finalizers": ["example.org/backup"]}

    with cluster.connect().lock("x", ttl_s=600):
        cluster.edit(LOCK, add)
    with contextlib.closing(KubernetesStore(cluster.url)) as store:
        found = store.read(KEY, 60)
        assert found is not None
        assert not store.delete(KEY, found.version, 60)
    kept = cluster.get(LOCK)["metadata"]
    assert (kept["labels"]["team"], kept["annotations"]["note"], kept["ownerReferences"]) == ("shop", "é", [owner])
    assert "deletionTimestamp" not in kept


def test_a_lease_whose_spec_has_only_the_holder_is_completed(cluster: Cluster) -> None:
    """Earlier releases write such Leases."""
    client = cluster.connect()
    with client.lock("x", ttl_s=600):
        cluster.edit(LOCK, lambda lease: lease.update(spec={"holderIdentity": "ada"}))
        eventually(lambda: renew_now(client) and len(cluster.get(LOCK)["spec"]) == 5)


def test_an_election_on_a_named_lease_follows_a_rival_and_is_followed_by_one(cluster: Cluster) -> None:
    """The rival's dates are long past: only how long its spec stays unchanged counts."""
    rival = {"holderIdentity": "go", "leaseDurationSeconds": 600, "renewTime": DATE, "leaseTransitions": 4}
    cluster.create("shop", **rival)
    client = cluster.connect("&lease=other,shop")
    election = client.election("shop", ttl_s=600)
    assert election.leader().owner == "go"
    with ThreadPoolExecutor(1) as pool:
        campaign = pool.submit(election.campaign, timeout_s=60)
        eventually(election.candidates)
        assert cluster.get("shop")["spec"] == rival
        cluster.edit("shop", lambda lease: lease["spec"].update(holderIdentity="", leaseDurationSeconds=1))
        leadership = campaign.result()
    spec = cluster.get("shop")["spec"]
    assert (spec["holderIdentity"][:4], spec["leaseDurationSeconds"], spec["leaseTransitions"]) == ("ada_", 600, 5)
    leadership.resign()
    assert "holderIdentity" not in cluster.get("shop")["spec"]


def test_candidates_with_and_without_a_named_lease_never_both_lead(cluster: Cluster) -> None:
    plain = cluster.connect().election("shop", ttl_s=600)
    store = KubernetesStore(cluster.url, lease="shop")
    with plain.campaign() as before, contextlib.closing(store), pytest.raises(Unavailable, match=r"without \?lease="):
        store.read(key_of("queue", "", "election:shop"), 60)
    with cluster.connect("&lease=shop").election("shop", ttl_s=600).campaign() as after:
        assert after.token > before.token
        with pytest.raises(Misuse, match=r"add \?lease=shop to the URL"):
            plain.campaign()


@pytest.mark.parametrize("name", ["Shop", "a_b", "a,", "holdfast.x", "a" * 254])
def test_a_name_that_no_lease_can_have_is_refused(name: str, cluster: Cluster) -> None:
    with pytest.raises(Misuse, match="cannot name a Lease"):
        KubernetesStore(f"{cluster.url}&lease={name}")
