"""TLS certificates that must be refused on every engine, such as that of another host."""

import contextlib
import re
import socket
import ssl
import struct
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Self

import pytest
import redis.asyncio.connection
import redis.connection

from holdfast import Unavailable
from holdfast.lab.servers import eventually
from tests.support.store_live import open_store

pytestmark = pytest.mark.live

KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
AUTHORITY = (
    f"openssl req -x509 {KEY} -days 2 -subj /CN=authority -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign"
)
REQUEST = f"openssl req {KEY} -subj /CN=localhost -keyout key.pem -out request.pem"
OTHER_HOST = (
    f"openssl req -x509 {KEY} -days 2 -subj /CN=elsewhere.example -addext subjectAltName=DNS:elsewhere.example "
    "-keyout other.key -out other.pem"
)
POSTGRES_ASKS_FOR_TLS = struct.pack(">II", 8, 80877103)
SIGN = "openssl x509 -req -days 2 -in request.pem -CA ca.pem -CAkey ca.key -CAcreateserial -extfile names -out cert.pem"


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with a certificate that has no Authority Key Identifier, and with the certificate of its issuer."""
    folder = tmp_path_factory.mktemp("certificates")
    (folder / "names").write_text("subjectAltName=DNS:localhost,IP:127.0.0.1\nauthorityKeyIdentifier=none\n")
    for command in (AUTHORITY, REQUEST, SIGN, OTHER_HOST):
        subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    return folder


class TlsServer:
    """A server that offers TLS, also after PostgreSQL's request for it, and notes whether clients accept that.

    ``accepted`` has True for each client that sent a request after it saw the certificate, and False for each other.
    """

    def __init__(self, certificate: Path, key: Path) -> None:
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.load_cert_chain(certificate, key)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._thread = threading.Thread(target=self._accept)
        self.port: int = self._listener.getsockname()[1]
        self.accepted: list[bool] = []

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):  # the listener was closed
            while True:
                self._serve(self._listener.accept()[0])

    def _serve(self, sock: socket.socket) -> None:
        with contextlib.suppress(OSError), sock:
            if sock.recv(8, socket.MSG_PEEK) == POSTGRES_ASKS_FOR_TLS:
                sock.recv(8)
                sock.sendall(b"S")
            try:
                with self._context.wrap_socket(sock, server_side=True) as secure:
                    self.accepted.append(secure.recv(1) != b"")
            except OSError:
                self.accepted.append(False)


@pytest.fixture
def port(folder: Path) -> Iterator[int]:
    """The port of a server whose certificate lacks the Authority Key Identifier."""
    with TlsServer(folder / "cert.pem", folder / "key.pem") as server:
        yield server.port


@pytest.fixture
def another(folder: Path) -> Iterator[TlsServer]:
    """A server whose certificate is trusted, but belongs to another host."""
    with TlsServer(folder / "other.pem", folder / "other.key") as server:
        yield server


@pytest.fixture
def as_with_redis_py_5(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let redis-py check no host names by default, as its versions before 6 do."""
    for module in (redis.connection, redis.asyncio.connection):
        original = module.SSLConnection.__init__

        def create(self: Any, *args: Any, original: Any = original, **options: Any) -> None:
            original(self, *args, **{"ssl_check_hostname": False, **options})

        monkeypatch.setattr(module.SSLConnection, "__init__", create)


@pytest.mark.quick_on("aio")
@pytest.mark.usefixtures("as_with_redis_py_5")
@pytest.mark.parametrize(
    "url",
    [
        "rediss://127.0.0.1:{port}/0?ssl_ca_certs={ca}",
        "rediss+sentinel://127.0.0.1:{port}/main?ssl_ca_certs={ca}",
        "rediss+cluster://127.0.0.1:{port}?ssl_ca_certs={ca}",
        "rediss+quorum://127.0.0.1:{port},127.0.0.1:1,127.0.0.1:2/0?ssl_ca_certs={ca}",
        "etcds://127.0.0.1:{port}?ca={ca}",
        "zookeepers://127.0.0.1:{port}?ca={ca}",
        "postgresql://127.0.0.1:{port}/x?sslmode=verify-full&sslrootcert={ca}",
    ],
)
def test_the_certificate_of_another_host_is_refused(url: str, another: TlsServer, folder: Path, connect: Any) -> None:
    client = connect(url.format(port=another.port, ca=folder / "other.pem"), patience_s=0.5)
    while not another.accepted:
        with pytest.raises(Unavailable):
            client.lock("x").acquire()
    assert not any(another.accepted)


@pytest.mark.usefixtures("as_with_redis_py_5")
def test_a_store_refuses_the_certificate_of_another_host(another: TlsServer, folder: Path, api_name: str) -> None:
    url = f"rediss://127.0.0.1:{another.port}/0?ssl_ca_certs={folder / 'other.pem'}"
    store = open_store(api_name, [url], name=api_name, replicas=1, write=1, read=1, within_s=0.5)
    try:
        while not another.accepted:
            with pytest.raises(Unavailable):
                store.get("k")
    finally:
        store.close()
    assert not any(another.accepted)


@pytest.mark.parametrize(
    "url",
    [
        "rediss://127.0.0.1:{port}/0?ssl_ca_certs={ca}",
        "rediss+quorum://127.0.0.1:{port},127.0.0.1:1,127.0.0.1:2/0?ssl_ca_certs={ca}",
        "etcds://127.0.0.1:{port}?ca={ca}",
        "zookeepers://127.0.0.1:{port}?ca={ca}",
    ],
)
def test_a_certificate_that_breaks_rfc_5280_is_explained(url: str, port: int, folder: Path, connect: Any) -> None:
    client = connect(url.format(port=port, ca=folder / "ca.pem"), patience_s=1.0)

    def is_explained() -> bool:
        with pytest.raises(Unavailable) as refused:
            client.lock("x").acquire()
        says = r"Missing Authority Key Identifier.*RFC 5280.*authorityKeyIdentifier"
        return bool(re.search(says, str(refused.value)))

    eventually(is_explained)  # on a busy machine, a handshake may time out first
