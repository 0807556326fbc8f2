"""A Redis Cluster is whole only when a planned failover would get its votes."""

import contextlib
import sys
from pathlib import Path

import pytest

from holdfast.lab.clusters.deployment import Ground
from holdfast.lab.clusters.network import Switchboard
from holdfast.lab.clusters.on_redis import RedisShards
from holdfast.lab.servers.redis_deployments import ClusterNode

pytestmark = [
    pytest.mark.live,
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="storms on clusters need Linux"),
]


def test_a_cluster_is_not_whole_while_a_voter_does_not_know_whom_the_replica_follows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(Switchboard(is_cuttable=False)))
        shards = RedisShards(Ground(tmp_path, network, stack, 3.0, False, lambda: None))
        shards.start()
        voter, told = shards.members[2], ClusterNode.lines.fget

        # A real node says this only between its handshake with the replica and their next ping.
        def lines(node: ClusterNode) -> list[list[str]]:
            return [[*fields[:3], "-", *fields[4:]] for fields in told(node)] if node is voter else told(node)

        assert shards.is_whole()
        monkeypatch.setattr(ClusterNode, "lines", property(lines))
        assert not shards.is_whole()
