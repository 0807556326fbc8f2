"""What the store on Consul makes of replies, also of those from a proxy. No request leaves the process."""

import json
import ssl
from http.client import HTTPMessage
from typing import Any
from unittest import mock

import pytest

from holdfast.doctor.document import judge
from holdfast.engines.common.facts import EngineFacts, NodeFacts
from holdfast.engines.document.stores.consul import REPLY_S, ConsulStore
from holdfast.engines.document.stores.http_client import HttpReply
from holdfast.errors import OutcomeUnknown, Unavailable


def reply(status: int, content: Any = "", **headers: str) -> HttpReply:
    message = HTTPMessage()
    for name, value in headers.items():
        message[name.replace("_", "-")] = value
    return HttpReply(status, message, (content if isinstance(content, str) else json.dumps(content)).encode())


def store_with(*replies: HttpReply | Exception, query: str = "") -> Any:
    store: Any = ConsulStore(f"consul://127.0.0.1:1{query}")
    store._http.exchange = mock.Mock(side_effect=replies)
    return store


@pytest.mark.parametrize(
    "foreign",
    [
        reply(200), reply(200, "<html>Log in</html>"), reply(200, {"status": "ok"}), reply(200, []),
        reply(200, "cut o", X_Consul_Index="5"), reply(302), reply(400), reply(401), reply(403, "Forbidden"),
        reply(403, "<p>Permission denied", Content_Type="text/html"), reply(404), reply(409, {"Errors": []}),
        reply(413, "Request Entity Too Large"), reply(502),
    ],
    ids=lambda foreign: foreign.excerpt,
)  # fmt: skip
def test_a_proxys_reply_counts_as_an_outage_and_says_nothing_about_a_lock(foreign: HttpReply) -> None:
    for method, *args in (("read", "key"), ("list", "", ""), ("wait", "key", 1)):
        with pytest.raises(Unavailable):
            getattr(store_with(foreign), method)(*args, 30)
    for method, *args in (("write", "key", "text", 1), ("delete", "key", 1)):
        with pytest.raises(OutcomeUnknown):
            getattr(store_with(foreign), method)(*args, 30)
    assert store_with(foreign).settings(30) == {}
    assert store_with(foreign).rough_time(30) is None


def test_each_way_to_refuse_a_connection_names_the_agents_limit() -> None:
    failed_handshake = Unavailable("cannot be reached")
    failed_handshake.__cause__ = ssl.SSLEOFError()
    for refusal, kind in (
        (reply(429, "Your IP is issuing too many concurrent connections"), Unavailable),
        (failed_handshake, Unavailable),
        (ConnectionResetError(), ConnectionError),  # the write may have been executed
    ):
        with pytest.raises(kind, match="http_max_conns_per_client"):
            store_with(refusal).write("key", "text", 1, 30)
    for other in (reply(429, "rate limit exceeded"), Unavailable("refused"), TimeoutError("timed out")):
        with pytest.raises((Unavailable, OSError)) as failure:
            store_with(other).read("key", 30)
        assert "http_max_conns_per_client" not in str(failure.value)


def test_the_time_of_an_agent_that_is_no_server_is_not_used() -> None:
    for is_server, told in ((True, 60.0), (False, None)):
        about = reply(200, {"Config": {"Server": is_server}}, Date="Thu, 01 Jan 1970 00:01:00 GMT")
        assert store_with(about).rough_time(30) == told


def test_reads_and_writes_name_the_same_datacenter_and_namespace() -> None:
    done = reply(200, {"Results": [], "Errors": None})
    store = store_with(reply(404, X_Consul_Index="1"), done, query="?ns=Jobs&dc=east")
    assert store.read("key", 30) is None
    assert store.delete("key", 1, 30)
    read, deletion = (call.args for call in store._http.exchange.call_args_list)
    assert read[1].endswith("&dc=east&ns=jobs")
    assert deletion[1].endswith("?dc=east&ns=jobs")
    assert deletion[2][0]["KV"]["Namespace"] == "jobs"
    assert store.identity.endswith("/holdfast/?dc=east&ns=jobs")


def test_only_a_query_that_blocks_may_take_longer_than_a_reply() -> None:
    found = reply(200, [{"Value": "YQ==", "ModifyIndex": 7}], X_Consul_Index="7")
    store = store_with(reply(404, X_Consul_Index="1"), found)
    with mock.patch("holdfast.engines.document.stores.consul.monotonic", return_value=100.0):
        store.wait("key", None, 160)
    read, blocking = (call.args for call in store._http.exchange.call_args_list)
    assert read[3] == REPLY_S, "a dead connection would go unnoticed for the whole wait"
    assert "&index=1&wait=160.000s" in blocking[1]
    assert blocking[3] == 170 + REPLY_S, "Consul adds up to a sixteenth"


def test_a_query_that_does_not_block_is_repeated_after_a_pause() -> None:
    found = reply(200, [{"Value": "YQ==", "ModifyIndex": 7}], X_Consul_Index="7")
    store = store_with(*[reply(404, X_Consul_Index="0")] * 3, found)
    with mock.patch("holdfast.engines.document.stores.consul.time") as time:
        assert store.wait("key", None, 3600) == ("a", 7)
    assert time.sleep.call_count == 2


@pytest.mark.parametrize(
    ("query", "names", "findings"), [("", ["b", "a"], 1), ("", ["a"], 0), ("?dc=a", ["a", "b"], 0)]
)
def test_the_doctor_asks_for_a_datacenter_if_there_are_several(query: str, names: list[str], findings: int) -> None:
    says = {"has_clock": "no", **store_with(reply(200, names), query=query).settings(30)}
    found = judge(EngineFacts("consul", [NodeFacts("agent", says, {}, None, [])]))
    assert sum("?dc=NAME" in str(one) for one in found) == findings
