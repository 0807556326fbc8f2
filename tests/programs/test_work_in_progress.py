"""What another process does in the middle of a fill or a batch."""

import subprocess
import sys

import holdfast


def test_a_price_that_changes_during_its_fill_is_not_cached(tmp_path):
    nodes = [f"sqlite:///{tmp_path}/{name}.db" for name in "ab"]
    writer = "import sys, holdfast\nwith holdfast.ShardedStore.cache(sys.argv[1:], within_s=30) as c: c.delete('price')"

    def load_while_the_price_changes():
        subprocess.run([sys.executable, "-c", writer, *nodes], check=True)
        return b"100"

    with holdfast.ShardedStore.cache(nodes, within_s=30) as cache:
        assert cache.get_or_fill("price", load_while_the_price_changes, ttl_s=3600) == b"100"
        assert cache.get_or_fill("price", lambda: b"200", ttl_s=3600) == b"200"


def test_a_loop_over_the_owned_partitions_finishes_its_batches_before_a_new_member_begins(client, other):
    with client.partitions("log", count=2).join() as share:
        while len(share.owned) < 2:
            share.wait_change(timeout_s=0.1)
        leases = list(share.owned.values())
        with other.partitions("log", count=2).join() as newcomer:
            while all(lease.is_held for lease in leases):
                leases[0].wait_lost(timeout_s=0.01)
            for lease in leases:
                lease.save(b"finished")
            while not newcomer.owned:
                share.wait_change(timeout_s=0.1)
            assert [lease.load() for lease in newcomer.owned.values()] == [b"finished"]
