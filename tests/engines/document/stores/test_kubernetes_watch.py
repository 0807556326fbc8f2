"""A watch knows of all events that have arrived, wherever they are buffered."""

import contextlib
import json
import queue
import socket
import ssl
import subprocess
from pathlib import Path

import pytest

from holdfast.engines.document.stores.kubernetes import KubernetesStore
from holdfast.engines.document.stores.kubernetes.lease import DOCUMENT

EVENTS = 20
"""Together they are more than Python buffers, and fit one record of TLS."""


def chunk_of(number: int) -> bytes:
    metadata = {"name": "holdfast.a", "uid": "u" * 500, "resourceVersion": "1", "annotations": {DOCUMENT: str(number)}}
    event = json.dumps({"type": "MODIFIED", "object": {"kind": "Lease", "metadata": metadata}}, separators=(",", ":"))
    return f"{len(event) + 1:x}\r\n{event}\n\r\n".encode()


def with_tls(connection: socket.socket, folder: Path) -> ssl.SSLSocket:
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=api -keyout key -out crt"
    )
    subprocess.run(command.split(), check=True, capture_output=True, cwd=folder)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "crt", folder / "key")
    return context.wrap_socket(connection, server_side=True)


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_of_events_that_arrive_in_one_piece_only_the_last_is_reported(scheme: str, tmp_path: Path) -> None:
    """A waiter would rest after each of the others, though its turn may have come."""
    reports: queue.SimpleQueue[str] = queue.SimpleQueue()
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        server.settimeout(60)
        cluster = {"server": f"{scheme}://127.0.0.1:{server.getsockname()[1]}", "insecure-skip-tls-verify": True}
        config = {
            "contexts": [{"name": "dev", "context": {"cluster": "dev"}}],
            "clusters": [{"name": "dev", "cluster": cluster}],
        }
        (tmp_path / "config").write_text(json.dumps(config))
        store = KubernetesStore(f"kubernetes://dev?kubeconfig={tmp_path / 'config'}")
        watch = store.watch(lambda key, found: reports.put(found.text if found else ""))
        stack.callback(watch.close)
        watch.follow("a")
        connection = stack.enter_context(server.accept()[0])
        if scheme == "https":
            connection = stack.enter_context(with_tls(connection, tmp_path))
        assert connection.recv(4096).startswith(b"GET")
        connection.sendall(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        for first in (0, EVENTS):
            connection.sendall(b"".join(map(chunk_of, range(first, first + EVENTS))))
            assert reports.get(timeout=60) == str(first + EVENTS - 1)
        watch.close()
