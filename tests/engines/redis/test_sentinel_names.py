"""A Sentinel under a host name, while the name server fails."""

import contextlib
import socket

import pytest

import holdfast
from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers.redis_deployments import SentinelDeployment
from tests.support.name_server import NameServer


def test_a_remembered_address_leads_to_no_other_deployment(tmp_path_factory, monkeypatch):
    def try_lock(patience_s):
        with holdfast.connect(url, patience_s=patience_s) as client:
            client.lock("x").try_acquire()

    with (
        SentinelDeployment(tmp_path_factory.mktemp("known"), down_after_ms=120_000) as known,
        SentinelDeployment(tmp_path_factory.mktemp("stranger"), down_after_ms=120_000) as stranger,
        contextlib.closing(TcpProxy(known.sentinels[0].port)) as proxy,
        NameServer(monkeypatch) as dns,
    ):
        url = f"redis+sentinel://watch.test:{proxy.port}/{known.url.split('/', 3)[3]}"
        monkeypatch.setattr("holdfast._transport.names.LATE_ANSWER_S", 0.0)  # on a busy machine, any answer may be late
        dns.records["watch.test"] = ["127.0.0.1"]
        try_lock(60)
        dns.records["watch.test"] = socket.gaierror(socket.EAI_AGAIN, "try again")
        try_lock(60)
        proxy.target = "127.0.0.1", stranger.sentinels[0].port
        with pytest.raises(holdfast.Unavailable, match="another server"):
            try_lock(3)
