"""The addresses, login and TLS settings of an etcd cluster, read from a URL."""

from __future__ import annotations

import contextlib
import os
import platform
import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from urllib.parse import unquote

from ..._transport.urls import is_host, is_port, parse_options
from ...errors import Misuse, shown

OPTIONS = ("ca", "cert", "key", "key_password", "verify")
PORT = 2379


class TlsSettings:
    """The TLS settings for connecting to etcd, taken from the query parameters of its URL.

    If the certificate files change, they are reloaded for the next connection.
    """

    def __init__(self, options: Mapping[str, str]) -> None:
        self._options = options
        self._files = [options[name] for name in ("ca", "cert", "key") if name in options]
        self._context = self.new_context("h2")
        self._read_at = self._versions()

    @property
    def has_certificate(self) -> bool:
        """Whether the URL names a client certificate."""
        return "cert" in self._options

    def context(self) -> ssl.SSLContext:
        """Return the TLS context for a new connection to etcd."""
        with contextlib.suppress(OSError, Misuse):
            # Reloading fails while a file is half written. The old certificates then stay in use.
            if self._files and (versions := self._versions()) != self._read_at:
                self._context, self._read_at = self.new_context("h2"), versions
        return self._context

    def new_context(self, protocol: str) -> ssl.SSLContext:
        """Create a TLS context for a protocol such as 'h2'. Raises `Misuse` if a certificate file cannot be read."""
        options = self._options
        try:
            context = ssl.create_default_context(cafile=options.get("ca"))
            if "cert" in options:
                context.load_cert_chain(options["cert"], options.get("key"), options.get("key_password"))
            context.set_alpn_protocols([protocol])
        except (OSError, ssl.SSLError) as error:
            raise Misuse(
                f"could not read the TLS file given as ca=, cert= or key= in the etcds:// URL: {error}"
            ) from None
        if options.get("verify") == "no":
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context

    def _versions(self) -> list[tuple[int, int]]:
        return [(found.st_ino, found.st_mtime_ns) for found in map(os.stat, self._files)]


@dataclass(frozen=True, slots=True)
class EtcdTarget:
    hosts: tuple[tuple[str, int], ...]
    user: str
    password: str
    tls: TlsSettings | None

    def __repr__(self) -> str:
        return f"<etcd at {self.where}>"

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


def address_of(host: tuple[str, int]) -> str:
    name, port = host
    return f"[{name}]:{port}" if ":" in name else f"{name}:{port}"


def target_at(url: str) -> EtcdTarget:
    """Parse a URL like ``etcd://[user:password@]host[:port],…[?option=…]``. ``etcds://`` means TLS."""
    scheme, _, rest = url.partition("://")
    rest, _, query = rest.partition("?")
    if "@" in query:
        # An @ after the ? suggests that the password contains a ?. What looks like a host may then be part of the
        # password, so the error message must not quote it.
        raise Misuse(
            f"this {scheme}:// URL has an @ after its hosts: write it as %40; in a password, write / as %2F, "
            "? as %3F and @ as %40"
        )
    login, at, rest = rest.rpartition("@")
    hosts, _, path = rest.partition("/")
    options = parse_options(query, may_be_empty=False)
    if unknown := options.keys() - set(OPTIONS):
        raise Misuse(f"{scheme}:// knows no option {', '.join(sorted(unknown))}; known options: {', '.join(OPTIONS)}")
    if path:
        raise Misuse(f"{scheme}:// takes no path after its hosts: use namespace= to separate applications")
    user, colon, password = login.partition(":")
    if at and not (user and colon):
        raise Misuse(
            f"{scheme}:// takes user:password before the @; in a password, write / as %2F, ? as %3F and @ as %40"
        )
    if scheme == "etcd" and options:
        raise Misuse(f"the URL option {', '.join(sorted(options))} needs TLS: use etcds:// instead of etcd://")
    tls = _tls(options) if scheme == "etcds" else None
    return EtcdTarget(_hosts(hosts, scheme), unquote(user), unquote(password), tls)


def _hosts(text: str, scheme: str) -> tuple[tuple[str, int], ...]:
    hosts: list[tuple[str, int]] = []
    for host in map(str.strip, text.split(",")):
        name, colon, port = host.rpartition(":")
        if not colon or host.endswith("]"):
            name, port = host, str(PORT)
        bare = name.removeprefix("[").removesuffix("]")
        if not is_host(bare) or (":" in bare) != name.startswith("[") or not is_port(port):
            raise Misuse(
                f"{shown(host)} is not a host: write {scheme}://host1:port,host2:port (the ports are optional)"
            )
        if (bare, int(port)) not in hosts:
            hosts.append((bare, int(port)))
    return tuple(hosts)


def _tls(options: dict[str, str]) -> TlsSettings:
    verify = options.get("verify", "yes")
    if verify not in ("yes", "no"):
        raise Misuse(f"the URL option verify must be yes or no, not {verify!r}")
    if "cert" not in options and options.keys() & {"key", "key_password"}:
        raise Misuse("the URL options key= and key_password= need the certificate that they belong to: add cert=")
    return TlsSettings(options)
