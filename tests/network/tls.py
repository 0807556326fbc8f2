"""The servers' certificate, and a front that speaks TLS for a plain server."""

import asyncio
import contextlib
import ssl
import subprocess
import threading
from pathlib import Path

from holdfast.lab.servers.server import free_port
from tests.network.hosts import SERVER

DOMAIN = "servers.test"
OTHER_DOMAIN = "uncertified.test"
"""Its names lead to the same servers, but are not in their certificate."""


class Tls:
    """A certificate for the names in `DOMAIN`."""

    def __init__(self, folder: Path) -> None:
        self.certificate = folder / "certificate.pem"
        self.key = folder / "key.pem"
        # It has the address too, so that a client that checks the address in place of the name accepts a wrong name.
        names = f"subjectAltName=DNS:*.{DOMAIN},IP:{SERVER}"
        make = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=rig"
        files = ["-out", self.certificate, "-keyout", self.key]
        subprocess.run([*make.split(), "-addext", names, *files], check=True, capture_output=True)
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def front(self, port: int, protocol: str = "http/1.1") -> int:
        """Return a new port that takes TLS, and passes the plain bytes on to ``port``."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.certificate, self.key)
        context.set_alpn_protocols([protocol])

        async def relay(from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
            from_server, to_server = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(_copy(from_client, to_server), _copy(from_server, to_client))

        front = free_port()
        listen = asyncio.start_server(relay, "127.0.0.1", front, ssl=context)
        asyncio.run_coroutine_threadsafe(listen, self._loop).result()
        return front


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError), contextlib.closing(writer):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()
