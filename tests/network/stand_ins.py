"""What one host reaches in place of its servers, while those go on serving the other cases."""

import contextlib
import socket
import threading
from collections.abc import Callable, Iterator

from tests.network.hosts import Host


@contextlib.contextmanager
def refusing(host: Host) -> Iterator[None]:
    with socket.socket() as unheard:
        unheard.bind(("127.0.0.1", 0))
        with host.diverted(unheard.getsockname()[1]):
            host.break_connections()
            yield


@contextlib.contextmanager
def hanging(host: Host) -> Iterator[list[socket.socket]]:
    """Accept connections and answer nothing. Yield the growing list of those connections."""
    accepted: list[socket.socket] = []
    try:
        with _accepting(host, accepted.append):
            host.forget_connections()
            yield accepted
    finally:
        for connection in accepted:
            connection.close()


def hanging_up(host: Host) -> contextlib.AbstractContextManager[None]:
    """Close each new connection. The open ones work."""
    return _accepting(host, socket.socket.close)


@contextlib.contextmanager
def _accepting(host: Host, on_connection: Callable[[socket.socket], None]) -> Iterator[None]:
    def serve() -> None:
        with contextlib.suppress(OSError):
            while True:
                on_connection(listener.accept()[0])

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            with host.diverted(listener.getsockname()[1]):
                yield
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()
