"""From a name to a connection, for threads and for asyncio."""

import asyncio
import os
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from holdfast import Unavailable
from holdfast._transport import async_dialing, dialing, names
from tests.support.name_server import NameServer, silent_address

type Dial = Callable[..., str]


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> Iterator[NameServer]:
    monkeypatch.setattr(names, "FRESH_WAIT_S", 30.0)  # so that a busy machine does not look like a slow name server
    with NameServer(monkeypatch) as dns:
        dns.records["db.test"] = ["127.0.0.1"]
        yield dns


@pytest.fixture
def port() -> Iterator[int]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


@pytest.fixture
def dial(api_name: str, port: int, dns: NameServer) -> Dial:
    """Connects, and returns the address that has accepted."""

    async def without_executor(host: str, timeout_s: float) -> socket.socket:
        with ThreadPoolExecutor() as closed:
            asyncio.get_running_loop().set_default_executor(closed)
        return await async_dialing.connect(host, port, timeout_s)

    def dial(host: str = "db.test", timeout_s: float = 3600.0) -> str:
        blocks = api_name == "sync"
        sock = dialing.connect(host, port, timeout_s) if blocks else asyncio.run(without_executor(host, timeout_s))
        with sock:
            return dialing.peer_of(sock)

    return dial


def test_a_numeric_address_is_not_looked_up(dial: Dial) -> None:
    assert dial("127.0.0.1") == "127.0.0.1"
    assert not names._names


def test_attempts_share_a_look_up_that_outlives_them(
    dns: NameServer, dial: Dial, monkeypatch: pytest.MonkeyPatch
) -> None:
    dns.hang()
    for _ in range(3):
        with pytest.raises(TimeoutError, match=r"the name server has not answered for db\.test"):
            dial(timeout_s=0.01)
    look_up = names.begin("db.test")
    dns.answer()
    look_up.wait(60)
    assert dns.asked == ["db.test"]
    dns.hang()
    monkeypatch.setattr(names, "FRESH_WAIT_S", 0.01)
    assert dial() == "127.0.0.1"


def test_the_last_good_answer_serves_while_the_name_server_fails(dns: NameServer, dial: Dial) -> None:
    dial()
    dns.records["db.test"] = socket.gaierror(socket.EAI_AGAIN, "try again")
    assert dial() == "127.0.0.1"


def test_a_slow_name_server_can_confirm_a_new_server(dns: NameServer) -> None:
    names.addresses("db.test", 60)
    names.check_server("db.test", {"run": 1})
    dns.hang()
    look_up = names.begin("db.test")
    look_up.wait(0)
    with pytest.raises(Unavailable, match="another server"):
        names.check_server("db.test", {"run": 2})
    dns.answer()
    look_up.wait(60)
    dns.hang()
    names._names["db.test"].fresh_until *= 2  # however busy the machine is
    names.addresses("db.test", 0)
    names.check_server("db.test", {"run": 2})


def test_a_stranger_is_refused_although_the_name_server_has_answered_since_its_reply(dns, monkeypatch) -> None:
    monkeypatch.setattr(names, "REFUTED_S", 600)
    names.addresses("db.test", 60)
    names.check_server("db.test", {"run": 1})
    dns.records["db.test"] = socket.gaierror(socket.EAI_AGAIN, "try again")
    guess, *_ = names.addresses("db.test", 60)
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        names.follow(guess, client.fileno())
        dns.records["db.test"] = ["127.0.0.2"]
        names.LookUp(names._names["db.test"]).run()
        with pytest.raises(Unavailable, match="another server"):
            names.check_server("db.test", {"run": 2})


def test_a_deleted_name_leads_nowhere(dns: NameServer, dial: Dial) -> None:
    dial()
    del dns.records["db.test"]
    with pytest.raises(socket.gaierror, match="no such name"):
        dial()


def test_a_malformed_name_is_an_os_error(dial: Dial) -> None:
    with pytest.raises(socket.gaierror, match="label"):
        dial("db..test")


def test_a_name_that_has_moved_is_followed(dns: NameServer, dial: Dial, port: int) -> None:
    dial()
    with silent_address(port, accepts=True) as new:
        dns.records["db.test"] = [new]
        assert dial() == new


def test_a_silent_address_loses_the_race_and_then_comes_last_for_a_while(
    dns: NameServer, dial: Dial, port: int
) -> None:
    with silent_address(port) as silent:
        dns.records["db.test"] = [silent, "127.0.0.1"]
        assert dial() == "127.0.0.1"
    assert names.addresses("db.test", 60) == ["127.0.0.1", silent]
    names._names["db.test"].preferred_until -= names.PREFERRED_S
    assert names.addresses("db.test", 60) == [silent, "127.0.0.1"]


def test_a_name_server_can_still_spread_connections_by_its_order(dns: NameServer, dial: Dial, port: int) -> None:
    with silent_address(port, accepts=True) as other:
        for order in (["127.0.0.1", other], [other, "127.0.0.1"]):
            dns.records["db.test"] = order
            assert dial() == order[0]


def test_if_no_address_accepts_the_error_says_why(dns: NameServer, dial: Dial, port: int) -> None:
    with silent_address(port) as one, silent_address(port, "127.0.0.3") as other:
        dns.records["db.test"] = [one, other]
        with pytest.raises(TimeoutError):
            dial(timeout_s=0.1)
    with pytest.raises(ConnectionRefusedError):
        dial()


def test_the_families_take_turns(dns: NameServer) -> None:
    dns.records["db.test"] = ["::1", "::2", "::1", "::3", "127.0.0.1"]
    assert names.addresses("db.test", 60) == ["::1", "127.0.0.1", "::2", "::3"]


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_does_not_wait_for_its_parents_look_up(dns: NameServer) -> None:
    dns.hang()
    inherited = names.begin("db.test")
    if (child := os.fork()) == 0:
        os._exit(names.begin("db.test") is inherited)
    assert os.waitpid(child, 0)[1] == 0


@pytest.mark.parametrize(
    ("stale_s", "has_failed", "waits"), [(-1, False, True), (-1, True, False), (3600, False, False)]
)
def test_a_stale_answer_waits_longer_for_a_healthy_name_server(
    dns: NameServer, monkeypatch: pytest.MonkeyPatch, stale_s: float, has_failed: bool, waits: bool
) -> None:
    names.addresses("db.test", 60)
    if has_failed:
        dns.records["db.test"] = socket.gaierror(socket.EAI_AGAIN, "try again")
        names.addresses("db.test", 60)
    monkeypatch.setattr(names, "FRESH_WAIT_S", 0.0)
    monkeypatch.setattr(names, "STALE_WAIT_S", 3600.0)
    monkeypatch.setattr(names, "STALE_S", stale_s)
    dns.hang()
    assert names.begin("db.test").wait_s(60) == (30 if waits else 0)
