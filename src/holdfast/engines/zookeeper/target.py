"""The addresses, login, TLS settings and session length of a ZooKeeper ensemble, read from a URL or a KazooClient."""

import math
import platform
from dataclasses import dataclass, field, replace
from importlib import import_module
from importlib.util import find_spec
from typing import Any
from urllib.parse import unquote

from ..._transport.tls import TLS_OPTIONS
from ...core.locks.options import DEFAULT_TTL_S
from ...errors import Misuse, Unsupported
from ..common.cluster_url import ClusterUrl, address_of
from .connection import sasl_and_timeout_s

security: Any = import_module("kazoo.security")

OPTIONS = ("ttl_s", "session_timeout_s", "acl", "jute_maxbuffer", *TLS_OPTIONS)
KAZOO_NAMES = {"ca": "ca", "cert": "certfile", "key": "keyfile", "key_password": "keyfile_password"}

PORT = 2181
MIN_TTL_S = 0.1
STOCK_JUTE_MAXBUFFER = 1_048_575
"""The size of the largest request that a stock server reads. It hangs up at a larger one."""

STOCK_PUT_BYTES = 1_040_000
"""How much one request may write on a stock server. The rest is for a cell's header, or the paths of a record."""

STOCK_VALUE_BYTES = 500_000


@dataclass(frozen=True, slots=True)
class ZooKeeperTarget:
    """The addresses of a ZooKeeper ensemble, and the options for connecting to it.

    ``options`` are arguments for a KazooClient, and include passwords.
    """

    hosts: str
    chroot: str
    session_timeout_s: float
    acl: list[Any]
    options: dict[str, Any] = field(repr=False)
    extra_buffer_bytes: int = 0  # the servers' jute.maxbuffer, less that of a stock server

    @property
    def ttl_s(self) -> float:
        """The default length of leases in seconds. It follows from the ZooKeeper session timeout."""
        return ttl_within(self.session_timeout_s)

    @property
    def is_open(self) -> bool:
        """Whether every client may read and change the ZooKeeper nodes that this client creates."""
        return bool(self.acl == security.OPEN_ACL_UNSAFE)

    @property
    def max_put_bytes(self) -> int:
        """How much one request may write or delete."""
        return STOCK_PUT_BYTES + self.extra_buffer_bytes

    @property
    def max_value_bytes(self) -> int:
        """The size of the largest value or entry of a cell, which also limits a result of `once`."""
        # A tenth of a request is left for an entry's path, or for what encoding adds to a result.
        return min(self.raised(STOCK_VALUE_BYTES), self.max_put_bytes * 9 // 10)

    def raised(self, stock_bytes: int) -> int:
        """Return a limit of a stock server, raised in proportion if the servers' jute.maxbuffer is higher."""
        return stock_bytes + stock_bytes * max(0, self.extra_buffer_bytes) // STOCK_JUTE_MAXBUFFER

    def with_ttl(self, ttl_s: float) -> ZooKeeperTarget:
        """Return a copy whose session timeout suits leases of ``ttl_s`` seconds."""
        return replace(self, session_timeout_s=session_for(ttl_s))

    @property
    def silence_s(self) -> float:
        """The number of seconds without a reply after which this client reconnects."""
        return min(2.0, self.session_timeout_s / 10)

    @property
    def where(self) -> str:
        """The addresses of the ZooKeeper servers, for error messages."""
        return f"{self.hosts}{self.chroot}"

    @property
    def identity(self) -> str:
        """A name of the ensemble that is equal for all clients with the same hosts and chroot."""
        hosts = sorted(self.hosts.split(","))
        # A loopback address is a different server on each machine.
        local = any(host.rpartition(":")[0] in ("localhost", "127.0.0.1", "[::1]") for host in hosts)
        return f"zookeeper:{platform.node() + ':' if local else ''}{','.join(hosts)}{self.chroot}"

    @property
    def who(self) -> str:
        """The name of the ZooKeeper user, for error messages."""
        names = [credential.partition(":")[0] for _, credential in self.options.get("auth_data", ())]
        if sasl := self.options.get("sasl_options"):
            names.append(sasl.get("username") or sasl.get("principal") or "(by SASL)")
        return f"user {', '.join(names)}" if names else "anonymous users"


def session_for(ttl_s: float) -> float:
    """Return the ZooKeeper session timeout, in seconds, that is needed for leases of ``ttl_s`` seconds."""
    # ZooKeeper's leader may learn of a client's heartbeats with a delay, so the session timeout must exceed the lease.
    # The margin is the time between two pings, which is a third of the session timeout, plus `heartbeats.REPORT_S`.
    return 1.5 * ttl_s + 1.5


def ttl_within(session_timeout_s: float) -> float:
    """Return the longest lease, in seconds, that is safe with this ZooKeeper session timeout."""
    return round((session_timeout_s - 1.5) / 1.5, 3)


def target_at(url: str) -> ZooKeeperTarget:
    """Parse a URL like ``zookeeper://[user:password@]host[:port],…[/chroot][?option=…]``.

    ``zookeepers://`` means TLS.
    """
    given = ClusterUrl(url, OPTIONS, PORT, has_path=True)
    options: dict[str, Any] = {}
    if given.user:
        options["auth_data"] = [("digest", f"{given.user}:{given.password}")]
    if given.has_tls:
        options |= {KAZOO_NAMES[name]: value for name, value in given.options.items() if name in KAZOO_NAMES}
        verify = given.options.get("verify") != "no"
        options |= {"use_ssl": True, "verify_certs": verify, "check_hostname": verify}
    acls = {"open": security.OPEN_ACL_UNSAFE, "creator": security.CREATOR_ALL_ACL}
    if (acl := given.options.get("acl", "creator" if given.user else "open")) not in acls:
        raise Misuse(f"acl must be open or creator, not {acl!r}")
    size = given.options.get("jute_maxbuffer", str(STOCK_JUTE_MAXBUFFER))
    if not size.isdecimal() or not 2**16 <= int(size) < 2**31:
        raise Misuse(f"jute_maxbuffer must be the servers' jute.maxbuffer in bytes, 65536 to 2147483647, not {size!r}")
    extra = int(size) - STOCK_JUTE_MAXBUFFER
    hosts = ",".join(map(address_of, given.hosts))
    return ZooKeeperTarget(hosts, _chroot(given.path), _session_timeout_s(given.options), acls[acl], options, extra)


def target_of(client: Any) -> ZooKeeperTarget:
    """Return the hosts, credentials and other settings of a KazooClient, for connections of holdfast's own."""
    names = ("keyfile", "keyfile_password", "certfile", "ca", "use_ssl", "verify_certs", "check_hostname")
    options = {name: getattr(client, name) for name in names}
    options |= {"auth_data": list(client.auth_data), "randomize_hosts": client.randomize_hosts}
    options["sasl_options"], timeout_s = sasl_and_timeout_s(client)
    if options["sasl_options"] and find_spec("puresasl") is None:
        raise Unsupported("kazoo needs another library to log in by SASL: pip install pure-sasl")
    hosts = ",".join(map(address_of, client.hosts))
    acl = client.default_acl or security.OPEN_ACL_UNSAFE
    return ZooKeeperTarget(hosts, client.chroot, _checked_length(timeout_s), acl, options)


def _chroot(path: str) -> str:
    if "," in path:
        raise Misuse(
            "a ZooKeeper URL must give the chroot only once, after the last host: host1:port,host2:port/chroot "
            "(write a comma in the chroot as %2C)"
        )
    parts = [unquote(part) for part in path.split("/") if part]
    if any(part in (".", "..") or "\0" in part for part in parts):
        raise Misuse(f"the chroot /{path} is not a valid path in ZooKeeper: . and .. are not allowed")
    return "".join(f"/{part}" for part in parts)


def _session_timeout_s(options: dict[str, str]) -> float:
    if "session_timeout_s" in options:
        if "ttl_s" in options:
            raise Misuse(
                "ttl_s and session_timeout_s cannot both be set, because both control the length of the "
                "ZooKeeper session: give only one of them"
            )
        return _checked_length(_seconds(options, "session_timeout_s"))
    ttl_s = _seconds(options, "ttl_s") if "ttl_s" in options else DEFAULT_TTL_S
    return _checked_length(session_for(ttl_s))


def _checked_length(session_timeout_s: float) -> float:
    if ttl_within(session_timeout_s) < MIN_TTL_S:
        raise Misuse(
            f"a ZooKeeper session timeout of {session_timeout_s:g} s is too short: use at least "
            f"{session_for(MIN_TTL_S):g} s, which is needed for the smallest allowed ttl_s of {MIN_TTL_S:g}"
        )
    return session_timeout_s


def _seconds(options: dict[str, str], name: str) -> float:
    try:
        seconds = float(options[name])
    except ValueError:
        seconds = math.nan
    if not 0 < seconds < 86_400:
        raise Misuse(f"{name} must be a number of seconds, less than a day, not {options[name]!r}")
    return seconds
