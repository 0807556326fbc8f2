"""Tells whether a remembered address has led to the backend that this process knew."""

from collections.abc import Sequence
from typing import NamedTuple

from ..._transport import names


class ServerCheck(NamedTuple):
    """The host names of a backend, and its `DocumentStore.identity`."""

    hosts: Sequence[str] = ()
    identity: str = ""

    def is_due(self) -> bool:
        """Return whether a connection may rest on a remembered address."""
        return any(map(names.is_guessed, self.hosts))

    def check(self, created: float | None) -> None:
        """Do `names.check_server` for a backend that was first used at the time ``created``, or never."""
        for host in self.hosts:
            names.check_server(host, {self.identity: created})


NO_CHECK = ServerCheck()
