"""The URLs of etcd and ZooKeeper: ``scheme://[user:password@]host[:port],…[/path][?option=…]``."""

from collections.abc import Collection
from urllib.parse import unquote

from ..._transport.tls import TLS_OPTIONS
from ..._transport.urls import is_host, is_port, parse_options
from ...errors import Misuse, shown

_ESCAPING = "in a password, write / as %2F, ? as %3F and @ as %40"


class ClusterUrl:
    """The parts of a URL whose options are among ``known``. A scheme that ends in "s" means TLS.

    ``port`` is the default. Raises `Misuse` if the URL is not valid, and never quotes a password.
    """

    def __init__(self, url: str, known: Collection[str], port: int, *, has_path: bool) -> None:
        scheme, _, rest = url.partition("://")
        rest, _, query = rest.partition("?")
        login, at, rest = rest.rpartition("@")
        if "@" in query or (has_path and "/" in login):
            # An @ here probably means that a / or ? in the password was taken for a separator. Any part of the URL may
            # then contain some of the password, so the error message quotes none of it.
            raise Misuse(f"this {scheme}:// URL has an @ after its hosts: write it as %40; {_ESCAPING}")
        hosts, _, self.path = rest.partition("/")
        self.options = options = parse_options(query, may_be_empty=False)
        if unknown := options.keys() - set(known):
            raise Misuse(f"{scheme}:// knows no option {', '.join(sorted(unknown))}; known options: {', '.join(known)}")
        if self.path and not has_path:
            raise Misuse(f"{scheme}:// takes no path after its hosts: use namespace= to separate applications")
        user, colon, password = login.partition(":")
        if at and not (user and colon):
            raise Misuse(f"{scheme}:// takes user:password before the @; {_ESCAPING}")
        self.user = unquote(user)
        self.password = unquote(password)
        self.has_tls = scheme.endswith("s")
        if not self.has_tls and (tls := ", ".join(sorted(options.keys() & TLS_OPTIONS))):
            raise Misuse(f"the URL option {tls} needs TLS: use {scheme}s:// instead of {scheme}://")
        if (verify := options.get("verify", "yes")) not in ("yes", "no"):
            raise Misuse(f"the URL option verify must be yes or no, not {verify!r}")
        self.hosts = [_host(host.strip(), scheme, port) for host in hosts.split(",")]


def _host(text: str, scheme: str, usual_port: int) -> tuple[str, int]:
    name, colon, port = text.rpartition(":")
    if not colon or text.endswith("]"):
        name = text
        port = str(usual_port)
    bare = name.removeprefix("[").removesuffix("]")
    if not is_host(bare) or (":" in bare) != name.startswith("[") or not is_port(port):
        raise Misuse(f"{shown(text)} is not a host: write {scheme}://host1:port,host2:port (the ports are optional)")
    return bare, int(port)


def address_of(host: tuple[str, int]) -> str:
    name, port = host
    return f"[{name}]:{port}" if ":" in name else f"{name}:{port}"
