"""Finds the server addresses in an engine's URL.

Fault-injection tests use them to put a proxy in front of each server, and to tell whether the
servers are on this machine.
"""

import re
from collections.abc import Mapping

from ..._transport.urls import parse_options, resolve_aliases, scheme_of
from ..._util.secret_url import SecretUrl

type Address = tuple[str, int]
"""The host and the port of a server."""

PORTS = {"redis": 6379, "redis+quorum": 6379, "postgresql": 5432, "etcd": 2379,
         "zookeeper": 2181, "mysql": 3306, "mongodb": 27017, "consul": 8500, "http": 80}  # fmt: skip
"""Maps a URL scheme to its default port. A scheme is listed only if its URLs can name all of the engine's servers. A
test needs those addresses to route each server's traffic through a fault-injecting proxy.
"""

AWS_SCHEMES = ("dynamodb", "s3")
"""The schemes whose URL names its server in the option ``endpoint``."""


def hosts_in(url: str) -> list[Address]:
    """Return the server addresses in ``url``, so that a test can put a proxy in front of each.

    Return an empty list if proxies cannot be used: with TLS, or if clients also learn addresses from elsewhere, such as
    a Redis cluster's list of nodes.
    """
    scheme, _, rest = resolve_aliases(url).partition("://")
    if scheme in AWS_SCHEMES:
        return hosts_in(_option(url, "endpoint"))
    if scheme not in PORTS or not _names_its_hosts(url):
        return []
    return [_host(address, PORTS[scheme]) for address in _netloc(rest).split(",")]


def proxied(url: str, ports: Mapping[Address, int]) -> str:
    """Return ``url`` with each server's address replaced by that of a local proxy.

    ``ports`` maps each server's address to the port of its proxy.
    """
    scheme, separator, rest = resolve_aliases(url).partition("://")
    if scheme in AWS_SCHEMES:
        endpoint = proxied(_option(url, "endpoint"), ports)
        return SecretUrl(re.sub(r"(?<=[?&]endpoint=)[^&]*", lambda _: endpoint, url))
    authority = re.split(r"[/?#]", rest, maxsplit=1)[0]
    login, at, where = authority.rpartition("@")
    proxies = ",".join(f"127.0.0.1:{ports[_host(address, PORTS[scheme])]}" for address in where.split(","))
    return SecretUrl(scheme + separator + login + at + proxies + rest.removeprefix(authority))


def is_local(url: str) -> bool:
    """Return whether all servers that a URL leads to are certainly on this machine."""
    scheme, _, rest = resolve_aliases(url).partition("://")
    if scheme in ("sqlite", "unix"):
        return True
    if scheme == "postgresql":
        from ...engines.postgres.target import Postgres

        target = Postgres(url)
        return all(map(_is_local_host, [*target.hosts, *target.listener.hosts]))
    if scheme in AWS_SCHEMES:
        return bool(endpoint := _option(url, "endpoint")) and is_local(endpoint)
    if _leads_to_other_servers(url):
        return False
    return all(_is_local_host(_host(address, 0)[0]) for address in _netloc(rest).split(","))


def _leads_to_other_servers(url: str) -> bool:
    """Return whether the requests of a client of ``url`` may reach servers that the URL does not list, such
    as other nodes of a cluster.
    """
    scheme = scheme_of(url)
    if scheme == "mongodb":  # MongoDB clients discover the other members of a replica set by themselves.
        return not re.search(r"[?&]directconnection=true(&|$)", url, re.IGNORECASE)
    # These kinds of URL can lead to servers that they do not name. For example, Kubernetes reads its servers from a
    # kubeconfig file, and a Consul agent forwards requests to other servers.
    return scheme in ("kubernetes", "consul", "consuls") or scheme.endswith(("+sentinel", "+cluster", "+srv"))


def _names_its_hosts(url: str) -> bool:
    """Return whether a test can redirect a client to proxies just by replacing the hosts in ``url``.

    The URL must list every server that the client connects to, and must not use TLS.
    """
    scheme, _, rest = resolve_aliases(url).partition("://")
    if scheme == "postgresql":
        # With PostgreSQL, servers can also be named in URL parameters and in environment variables.
        from ...engines.postgres.target import Postgres

        return [_host(address, 0)[0] for address in _netloc(rest).split(",")] == Postgres(url).hosts
    if scheme == "mongodb":
        return not _leads_to_other_servers(url) and not re.search(r"[?&](tls|ssl)", url, re.IGNORECASE)
    return not (scheme == "mysql" and (_option(url, "unix_socket") or _option(url, "ssl_ca")))


def _option(url: str, name: str) -> str:
    """Return the value of an option in a URL, or '' if it is not there."""
    return parse_options(url.partition("?")[2]).get(name, "")


def _netloc(rest: str) -> str:
    """Return the hosts and ports in a URL, without the login."""
    return re.split(r"[/?#]", rest, maxsplit=1)[0].rpartition("@")[2]


def _host(text: str, port: int) -> Address:
    """Split a text like ``host:port`` into the host and the port."""
    host, _, port_text = text.rpartition(":") if re.search(r":\d+$", text) else (text, "", "")
    return host.strip("[]") or "127.0.0.1", int(port_text or port)


def _is_local_host(host: str) -> bool:
    return host in ("", "localhost", "::1") or host.startswith(("/", "@")) or bool(re.fullmatch(r"127(\.\d+){3}", host))
