import pytest

pytest.importorskip("kazoo")

from holdfast.engines.zookeeper import listing, losses, state
from tests.support.zookeeper_rig import Keeper, ZooKeeper


@pytest.fixture
def me(monkeypatch: pytest.MonkeyPatch) -> Keeper:
    """A listening client of a model of ZooKeeper, whose clock the engine reads."""
    client = Keeper(ZooKeeper())
    client.state.deliver = client.signals.append
    for module, clock in [(listing, "wall"), (losses, "now"), (state, "monotonic")]:
        monkeypatch.setattr(module, clock, lambda: client.server.now)
    return client


@pytest.fixture
def other(me: Keeper) -> Keeper:
    """Another client, which does not listen."""
    return Keeper(me.server)
