"""MariaDB as a Galera cluster whose nodes all take writes."""

import contextlib
import os
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast.errors import Unavailable
from holdfast.lab.servers import eventually
from holdfast.lab.servers.mysql import MySqlServer, server_program
from holdfast.lab.servers.server import free_port

pymysql = pytest.importorskip("pymysql")

from holdfast.engines.document.stores.mysql import MySqlStore  # noqa: E402

GALERA = Path("/usr/lib/galera/libgalera_smm.so")
"""Debian installs it with mariadb-server."""

TRANSFER = """#!/bin/sh
# The second node starts from a copy, so the first only tells it where they stand.
note=$(dirname "$0")/position
case "$*" in
*"--role joiner"*) echo "ready 127.0.0.1"; until [ -s "$note" ]; do sleep 0.05; done; cat "$note" ;;
*) while [ "$1" != --gtid ]; do shift; done; echo "$2" >"$note"; echo "done $2" ;;
esac
"""

pytestmark = [pytest.mark.live, pytest.mark.slow]


def as_root(server: MySqlServer) -> Any:
    return pymysql.connect(host="127.0.0.1", port=server.port, user="root", autocommit=True)


def is_synced(node: MySqlServer) -> bool:
    with contextlib.suppress(pymysql.MySQLError), as_root(node) as root, root.cursor() as cursor:
        cursor.execute("SHOW STATUS LIKE 'wsrep_local_state_comment'")
        return bool(cursor.fetchone()[1] == "Synced")
    return False


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[MySqlServer]]:
    if not GALERA.exists() or Path(server_program()).name != "mariadbd":
        pytest.skip("Galera is not installed")
    script = tmp_path_factory.mktemp("transfer") / "wsrep_sst_copied"
    script.write_text(TRANSFER)
    script.chmod(0o755)

    class Node(MySqlServer):
        def environment(self) -> dict[str, str]:
            return {"PATH": f"{script.parent}:{os.environ['PATH']}"}

    ports = [free_port(), free_port()]

    def node(number: int) -> MySqlServer:
        return Node(
            tmp_path_factory.mktemp("galera"),
            "--wsrep-on",
            "--binlog-format=ROW",
            f"--wsrep-provider={GALERA}",
            f"--wsrep-cluster-address=gcomm://{f'127.0.0.1:{ports[0]}' if number else ''}",
            f"--wsrep-node-address=127.0.0.1:{ports[number]}",
            f"--wsrep-provider-options=gmcast.listen_addr=tcp://127.0.0.1:{ports[number]};gcache.size=8M;"
            f"ist.recv_addr=127.0.0.1:{free_port()}",
            "--wsrep-sst-method=copied",
        )

    first, second = node(0), node(1)
    with first, as_root(first) as root:
        eventually(lambda: is_synced(first))
        root.query("SHUTDOWN")
        assert first.process is not None
        first.process.wait(60)
    shutil.copytree(first.folder, second.folder, dirs_exist_ok=True)
    with first, second:
        eventually(lambda: is_synced(first) and is_synced(second))
        yield [first, second]


def test_a_node_that_lags_gives_no_stale_answer(nodes: list[MySqlServer]) -> None:
    first, second = (MySqlStore(f"{node.url}?table=lagging") for node in nodes)
    with contextlib.closing(first), contextlib.closing(second):
        version = first.write("x", "old", None, 60)
        assert second.read("x", 60) == ("old", version)
        with as_root(nodes[1]) as root:
            root.query("FLUSH TABLES WITH READ LOCK")  # the node applies nothing meanwhile
            version = first.write("x", "new", version, 60)
            with pytest.raises(Unavailable):
                second.read("x", 0.5)
        assert second.read("x", 60) == ("new", version)


def test_the_nodes_clocks_are_not_taken_for_one(nodes: list[MySqlServer]) -> None:
    with contextlib.closing(MySqlStore(nodes[0].url)) as store:
        assert store.time(60) is None
        assert store.rough_time(60)


def test_clients_of_different_nodes_take_turns(nodes: list[MySqlServer]) -> None:
    tokens = list[int]()

    def count(node: MySqlServer) -> None:
        with holdfast.connect(node.url, patience_s=60) as hf:
            for _ in range(10):
                with hf.lock("x", ttl_s=60) as lease:
                    tokens.append(lease.token)
                    hf.cell("last").open(lease).put(str(lease.token).encode())
                    assert tokens[-1] == lease.token

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(count, nodes * 2))
    assert tokens == sorted(set(tokens))
