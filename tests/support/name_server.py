"""A stand-in for the system's resolver, and an address that drops packets. No name is looked up for real."""

import contextlib
import ipaddress
import socket
import sys
import threading
from collections.abc import Iterator
from typing import Any, Self

import pytest


class NameServer:
    """Answers from ``records``, whose values are addresses or an error. While it hangs, look-ups wait for `answer`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.records: dict[str, list[str] | OSError] = {"localhost": ["127.0.0.1"]}
        self.asked: list[str] = []
        self.delay_s = 0.0
        self._answers = threading.Event()
        self._answers.set()
        self._real = socket.getaddrinfo
        monkeypatch.setattr(socket, "getaddrinfo", self._look_up)
        self._monkeypatch = monkeypatch
        self.forget()

    def forget(self) -> None:
        """Forget all look-ups so far, and make holdfast forget their answers."""
        self.asked.clear()
        self._monkeypatch.setattr("holdfast._transport.names._names", {})

    def hang(self) -> None:
        self._answers.clear()

    def answer(self) -> None:
        self._answers.set()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.records.clear()
        self.answer()

    def _look_up(self, host: str, *args: Any, **options: Any) -> list[Any]:
        with contextlib.suppress(ValueError):
            return self._real(str(ipaddress.ip_address(host)), *args, **options)
        host.encode("idna")  # as Python does
        self.asked.append(host)
        self._answers.wait()
        threading.Event().wait(self.delay_s)
        record = self.records.get(host, socket.gaierror(socket.EAI_NONAME, "no such name"))
        if isinstance(record, OSError):
            raise record
        return [found for address in record for found in self._real(address, *args, **options)]


@contextlib.contextmanager
def silent_address(port: int, address: str = "127.0.0.2", *, accepts: bool = False) -> Iterator[str]:
    """Yield an address that never answers at ``port``. If it ``accepts``, it is like a hung server."""
    if sys.platform != "linux":
        pytest.skip("only Linux has many loopback addresses, and drops what a full backlog cannot take")
    with (
        socket.create_server((address, port), backlog=64 if accepts else 0),
        socket.create_connection((address, port), 30),
    ):
        yield address
