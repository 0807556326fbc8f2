import itertools
from types import SimpleNamespace

import pytest

from holdfast.engines.etcd import checks, listing, permits, queue, state, turnstile
from tests.support.etcd_rig import Etcd, EtcdClient


@pytest.fixture
def etcd(monkeypatch: pytest.MonkeyPatch) -> Etcd:
    """A model of etcd, whose clock the engine reads. No two clients pick the same slot by chance."""
    model = Etcd()
    for module in (checks, state, turnstile):
        monkeypatch.setattr(module, "now", lambda: model.now)
    for module in (listing, permits, turnstile):
        monkeypatch.setattr(module, "wall", lambda: model.now)
    slots = itertools.count()
    monkeypatch.setattr(queue, "chance", SimpleNamespace(randrange=lambda _: next(slots)))
    return model


@pytest.fixture
def me(etcd: Etcd) -> EtcdClient:
    return EtcdClient(etcd)


@pytest.fixture
def other(etcd: Etcd) -> EtcdClient:
    return EtcdClient(etcd)
