"""An opening may outlive its caller, and then serves the next one or is closed."""

import ssl
import threading
from collections.abc import Iterator

import pytest

from holdfast._transport import opener as module
from holdfast._transport.opener import Opener
from holdfast.errors import Misuse, Unavailable
from holdfast.lab.servers import eventually


class Connection:
    """A connection whose handshake ends when ``answers`` is set."""

    def __init__(self) -> None:
        self.answers = threading.Event()
        self.closed = threading.Event()
        self.error: Exception | None = None

    def connect(self, timeout_s: float) -> Connection:
        if not self.answers.wait(timeout_s):
            raise Unavailable("timed out")
        if self.error is not None:
            raise self.error
        return self

    def close(self) -> None:
        self.closed.set()


@pytest.fixture
def opener(monkeypatch: pytest.MonkeyPatch) -> Opener[Connection]:
    monkeypatch.setattr(module, "LONGEST_S", 600.0)
    monkeypatch.setattr(module, "KEEP_S", 600.0)
    return Opener("the server")


@pytest.fixture
def slow(opener: Opener[Connection]) -> Iterator[Connection]:
    """A connection whose caller has given up."""
    connection = Connection()
    with pytest.raises(Unavailable, match="did not answer"):
        opener.open(connection.connect, 0.01)
    yield connection
    opener.dismiss()
    connection.answers.set()


def open_while_it_ends(opener: Opener[Connection], slow: Connection) -> Connection:
    second = Connection()

    def connect(timeout_s: float) -> Connection:
        slow.answers.set()
        return second.connect(timeout_s)

    try:
        return opener.open(connect, 30)
    finally:
        second.answers.set()
        assert second.closed.wait(30)


def test_a_slow_opening_serves_the_next_caller(opener: Opener[Connection], slow: Connection) -> None:
    assert open_while_it_ends(opener, slow) is slow
    assert not slow.closed.is_set()


@pytest.mark.parametrize("kind", [Misuse, ssl.SSLCertVerificationError])
def test_a_slow_refusal_reaches_the_next_caller(
    opener: Opener[Connection], slow: Connection, kind: type[Exception]
) -> None:
    slow.error = kind("refused")
    with pytest.raises(kind, match="refused"):
        open_while_it_ends(opener, slow)


def test_an_opening_that_hangs_is_overtaken_and_never_used(opener: Opener[Connection], slow: Connection) -> None:
    fast = Connection()
    fast.answers.set()
    assert opener.open(fast.connect, 30) is fast
    slow.answers.set()
    assert slow.closed.wait(30)
    assert not fast.closed.is_set()


def test_a_closed_client_keeps_no_late_connection(opener: Opener[Connection], slow: Connection) -> None:
    opener.dismiss()
    slow.answers.set()
    assert slow.closed.wait(30)


def test_a_connection_that_nobody_takes_is_closed(slow: Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "KEEP_S", 0.01)
    slow.answers.set()
    assert slow.closed.wait(30)


def test_openings_that_hang_are_limited(
    opener: Opener[Connection], slow: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MOST_THREADS", 1)
    eventually(lambda: opener._running)
    with pytest.raises(Unavailable, match="have not ended"):
        opener.open(Connection().connect, 30)


@pytest.mark.parametrize("kind", [Unavailable, TimeoutError, ConnectionResetError, ssl.SSLEOFError])
def test_an_earlier_error_of_the_network_fails_no_new_attempt(
    opener: Opener[Connection], slow: Connection, kind: type[Exception]
) -> None:
    slow.error = kind("cut")
    healthy = Connection()

    def connect(timeout_s: float) -> Connection:
        slow.answers.set()
        healthy.answers.wait(0.1)  # so that the error comes first
        return healthy

    assert opener.open(connect, 30) is healthy
