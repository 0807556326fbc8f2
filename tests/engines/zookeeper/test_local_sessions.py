"""With localSessionsEnabled, only one server knows a session until it asks for an ephemeral znode."""

from pathlib import Path

import pytest

import holdfast
from holdfast.lab.servers.zookeeper import ZooKeeperEnsemble
from tests.engines.zookeeper.test_cluster import back_up, restore
from tests.support.zookeeper_live import LONG, is_in_doubt

pytestmark = [pytest.mark.live, pytest.mark.slow]

UPGRADED = "localSessionsEnabled=true\nlocalSessionsUpgradingEnabled=true\n"
NEVER_UPGRADED = "localSessionsEnabled=true\n"


def ensemble_with(settings: str, folder: Path) -> ZooKeeperEnsemble:
    ensemble = ZooKeeperEnsemble(folder)
    for server in ensemble.servers:
        server.settings += settings
    return ensemble


@pytest.mark.parametrize("settings", [UPGRADED, NEVER_UPGRADED], ids=["upgraded", "never upgraded"])
def test_an_election_is_no_loss_of_data_for_a_client_without_locks(settings: str, tmp_path: Path) -> None:
    with ensemble_with(settings, tmp_path) as ensemble, holdfast.connect(f"{ensemble.url}?{LONG}", patience_s=60) as hf:
        limit = hf.rate_limit("partner", calls=100, per_s=60)
        assert limit.take()
        ensemble.leader().kill()
        ensemble.leader()
        assert limit.take()
        assert not is_in_doubt(hf)
        if settings == NEVER_UPGRADED:
            with pytest.raises(holdfast.Unsupported, match="localSessionsUpgradingEnabled=true"):
                hf.lock("x", timeout_s=30).acquire()


@pytest.mark.parametrize("settings", [UPGRADED, ""], ids=["local sessions", "stock"])
def test_a_client_that_never_had_a_lock_notices_a_restore(settings: str, tmp_path: Path) -> None:
    with ensemble_with(settings, tmp_path) as ensemble:
        url = f"{ensemble.url}?{LONG}"
        with holdfast.connect(url, patience_s=60) as founder:
            founder.ping()
        back_up(ensemble)
        with holdfast.connect(url, patience_s=60) as hf:
            hf.ping()
            restore(ensemble)
            assert hf.lock("x").try_acquire() is None
            assert is_in_doubt(hf)
