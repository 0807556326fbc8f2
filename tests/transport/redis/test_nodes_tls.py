"""A quorum and a store on servers that are reached over TLS."""

import subprocess
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from holdfast.engines import engine_for
from holdfast.engines.common.facts import ServerAccess, read_facts
from holdfast.lab.servers import free_port
from holdfast.lab.servers.redis import RedisServer
from tests.support.store_live import open_store

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[list[str], str]]:
    """The addresses of three servers, and the query of a URL that trusts their certificate."""
    folder = tmp_path_factory.mktemp("tls")
    make = "openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=localhost -keyout key.pem -out cert.pem"
    names = ["-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1"]
    subprocess.run([*make.split(), *names], cwd=folder, check=True, capture_output=True)
    certificate, key = str(folder / "cert.pem"), str(folder / "key.pem")
    files = ["--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", certificate]
    ports = [free_port() for _ in range(3)]
    servers = [
        RedisServer(tmp_path_factory.mktemp("node"), "--tls-port", str(port), "--tls-auth-clients", "no", *files)
        for port in ports
    ]
    with servers[0], servers[1], servers[2]:
        yield [f"127.0.0.1:{port}" for port in ports], f"?ssl_ca_certs={certificate}"


def test_a_quorum_hands_a_lock_over_to_a_waiter(secure: tuple[list[str], str], connect: Connect) -> None:
    addresses, query = secure
    url = f"rediss+quorum://{','.join(addresses)}/0{query}"
    holder, waiter = connect(url), connect(url)
    lease = holder.lock("x").acquire()
    tokens: list[int] = []
    thread = threading.Thread(target=lambda: tokens.append(waiter.lock("x").acquire(timeout_s=60).token))
    thread.start()
    lease.release()
    thread.join()
    assert tokens[0] > lease.token


def test_a_store_keeps_values_that_are_larger_than_the_buffers_of_a_socket(
    secure: tuple[list[str], str], api_name: str
) -> None:
    addresses, query = secure
    store = open_store(
        api_name, [f"rediss://{address}/0{query}" for address in addresses], name=api_name, within_s=60.0
    )
    try:
        value = bytes(range(256)) * 8_000
        store.set("k", value)
        store.set("small", b"v")
        assert (store.get("k"), store.get("small")) == (value, b"v")
    finally:
        store.close()


def test_the_doctor_knows_whether_tls_checks_the_host(secure: tuple[list[str], str]) -> None:
    addresses, query = secure
    for options, verified in (
        (query, True),
        (f"{query}&ssl_check_hostname=false", False),
        ("?ssl_cert_reqs=none", False),
    ):
        for url in (f"rediss://{addresses[0]}{options}", f"rediss+quorum://{','.join(addresses)}{options}"):
            facts = read_facts(engine_for(url), timeout_s=30.0, measure_s=0.01)
            hosts = ("127.0.0.1",) * len(facts.nodes)
            assert facts.access == ServerAccess(hosts, login=False, encrypted=True, verified=verified)
