"""The addresses, login and TLS settings of an etcd cluster, read from a URL."""

import contextlib
import os
import platform
import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from typing import override

from ..._transport.credentials import Credentials
from ..._transport.tls import TLS_OPTIONS, client_context
from ...errors import Misuse
from ..common.cluster_url import ClusterUrl, address_of

PORT = 2379


class TlsSettings:
    """The TLS settings for connecting to etcd, taken from the query parameters of its URL.

    If the certificate files change, they are reloaded for the next connection.
    """

    def __init__(self, options: Mapping[str, str]) -> None:
        self.has_certificate = "cert" in options
        self._options = options
        self._files = [options[name] for name in ("ca", "cert", "key") if name in options]
        self._context = self.new_context("h2")
        self._read_at = self._versions()

    def context(self) -> ssl.SSLContext:
        """Return the TLS context for a new connection to etcd."""
        with contextlib.suppress(OSError, Misuse):
            # Reloading fails while a file is half written. The old certificates then stay in use.
            if self._files and (versions := self._versions()) != self._read_at:
                self._context = self.new_context("h2")
                self._read_at = versions
        return self._context

    def new_context(self, protocol: str) -> ssl.SSLContext:
        """Create a TLS context for a protocol such as 'h2'. Raises `Misuse` if a certificate file cannot be read."""
        try:
            context = client_context(self._options)
        except OSError as error:
            raise Misuse(str(error)) from None
        context.set_alpn_protocols([protocol])
        return context

    def _versions(self) -> list[tuple[int, int]]:
        return [(found.st_ino, found.st_mtime_ns) for found in map(os.stat, self._files)]


@dataclass(frozen=True, slots=True)
class EtcdTarget:
    hosts: tuple[tuple[str, int], ...]
    credentials: Credentials[tuple[str, str]]
    """The user and the password."""
    tls: TlsSettings | None

    @override
    def __repr__(self) -> str:
        return f"<etcd at {self.where}>"

    @property
    def user(self) -> str:
        return self.credentials.current[0]

    @property
    def where(self) -> str:
        """The addresses of all members, for messages."""
        return ",".join(map(address_of, self.hosts))

    @property
    def identity(self) -> str:
        """A name of the cluster that is the same for all clients that list the same members."""
        # "localhost" is a different server on each machine.
        local = any(host in ("localhost", "127.0.0.1", "::1") for host, _ in self.hosts)
        return f"etcd:{platform.node() + ':' if local else ''}{','.join(sorted(map(address_of, self.hosts)))}"

    @property
    def who(self) -> str:
        """The name of the etcd user, for error messages."""
        return f"user {self.user}" if self.user else "anonymous users"


def target_at(url: str) -> EtcdTarget:
    """Parse a URL like ``etcd://[user:password@]host[:port],…[?option=…]``. ``etcds://`` means TLS."""
    given = ClusterUrl(url, TLS_OPTIONS, PORT, has_path=False)
    if "cert" not in given.options and given.options.keys() & {"key", "key_password"}:
        raise Misuse("the URL options key= and key_password= need the certificate that they belong to: add cert=")
    tls = TlsSettings(given.options) if given.has_tls else None
    return EtcdTarget(tuple(dict.fromkeys(given.hosts)), Credentials(url, _login_in), tls)


def _login_in(url: str) -> tuple[str, str]:
    given = ClusterUrl(url, TLS_OPTIONS, PORT, has_path=False)
    return given.user, given.password
