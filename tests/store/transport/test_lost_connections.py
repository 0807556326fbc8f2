"""What the client of a cache concludes when a connection breaks after the call has returned."""

import contextlib
import math
from functools import partial
from pathlib import Path

import pytest

from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from holdfast.store.data.record import Record, WriteStamp
from holdfast.store.data.requests import ReadRecords, WriteRecords
from holdfast.store.transport.servers import NodeServers
from tests.store.transport import test_links

pytestmark = pytest.mark.live


@pytest.mark.parametrize("is_write", [True, False])
def test_a_request_that_a_broken_connection_left_unanswered_is_missed_only_if_it_is_a_write(
    api_name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_write: bool
) -> None:
    monkeypatch.setattr(test_links, "NodeServers", partial(NodeServers, is_cache=True))
    with RedisServer(tmp_path) as server:
        nodes = {"slow": server.url, "quick": f"sqlite:///{tmp_path}/node.db"}
        with contextlib.closing(test_links.Asker(api_name, nodes)) as client:
            client.enroll()
            place = client.place(b"k")
            read = ReadRecords([place])
            write = WriteRecords(client.map.origin, [(place, Record(WriteStamp(0, 1, 1), b"v"))])
            server.pause()
            answers = client.ask({name: [write if is_write else read] for name in nodes}, answered=1)
            assert list(answers) == ["quick"]
            assert client.health.missed_s("slow") == math.inf, "the reply may still come"

            server.kill()
            # The client notices the loss only while it reads from its sockets.
            eventually(lambda: isinstance(client.ask({"slow": [read]})["slow"], Exception))
            assert (client.health.missed_s("slow") < math.inf) is is_write
