"""What the URLs of all engines have in common: aliases, hosts, ports, options, and the document stores' decoder."""

import ipaddress
import os
import re
import sys
from collections.abc import Collection
from urllib.parse import parse_qsl, quote, unquote

from .._util.messages import get_logger
from .._util.secret_url import SecretUrl
from ..errors import Misuse, shown

ALIASES = {
    "valkey": "redis",
    "valkeys": "rediss",
    "postgres": "postgresql",
    "postgis": "postgresql",
    "mariadb": "mysql",
}
DRIVERS = {
    "postgresql": ("psycopg", "psycopg_async", "psycopg2", "psycopg2cffi", "asyncpg", "pg8000"),
    "mysql": ("pymysql", "mysqldb", "mysqlconnector", "mariadbconnector", "aiomysql", "asyncmy"),
    "sqlite": ("pysqlite", "aiosqlite"),
}
"""SQLAlchemy's drivers. They say how the application connects, and holdfast uses its own."""

COMMON_OPTIONS = ("recovery_s", "tokens_above")
"""The options that are taken out of a URL before its engine gets it."""

MAX_URL_BYTES = 1 << 16
"""The server's URL can be read from a file, with ``file:PATH``. This is the maximum size of that file, in bytes."""

ONLY_SERVICE = "*"
"""In a Sentinel URL, this stands for the one service that the Sentinels watch."""

_NO_HOST = re.compile(r"[\s&=;,#?@/]")


def is_port(text: str) -> bool:
    """Return whether a text is the number of a TCP port, from 1 to 65535."""
    # Check the text first, because int() fails for very long numbers and for digits such as "²".
    return len(text) <= 5 and text.isascii() and text.isdigit() and 0 < int(text) < 65536


def is_host(text: str) -> bool:
    """Return whether ``text`` looks like a host name or an IP address.

    It must not be empty, or contain whitespace or URL punctuation such as ``/``, ``@`` or ``?``.
    """
    return text != "" and _NO_HOST.search(text) is None


def is_loopback(host: str) -> bool:
    """Return whether ``host`` is localhost or a loopback address, which only this machine can reach."""
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host == "localhost"


def parse_options(query: str, *, may_be_empty: bool = True) -> dict[str, str]:
    """Return the options that follow the ``?`` of a URL. Raises `Misuse` if one has no value, or two."""
    options: dict[str, str] = {}
    # An @ in the query suggests that the URL was split at a ? inside the password. Errors
    # must not quote the query then.
    is_secret = "@" in query
    if any(pair and "=" not in pair for pair in query.split("&")):
        raise Misuse(
            "an option of this URL has no value: write options as ?name=value&name=value; a ? in a password must "
            "be written as %3F"
        )
    if not may_be_empty and any(pair.endswith("=") for pair in query.split("&")):
        raise Misuse("an option of this URL has an empty value: set it, or leave the option out")
    for name, value in parse_qsl(query, keep_blank_values=True):
        if options.setdefault(name, value) != value:
            raise Misuse(f"this URL has two values for {'an option' if is_secret else f'the option {shown(name)}'}")
    return options


def split_options(url: str, names: Collection[str]) -> tuple[str, dict[str, str]]:
    """Return ``url`` without the options ``names``, and those of them that it has."""
    address, _, query = url.partition("?")
    if not (own := [pair for pair in query.split("&") if pair.partition("=")[0] in names]):
        return url, {}
    rest = "&".join(pair for pair in query.split("&") if pair not in own)
    return SecretUrl(f"{address}?{rest}" if rest else address), parse_options("&".join(own))


class BackendUrl:
    """The percent-decoded parts of ``scheme://user:password@server/path?options``, the URL of a document store.

    ``known`` has the backend's options; None allows any. Without ``has_login``, an @ is part of the server.
    The path has no slash at either end. Raises `Misuse` if the URL is not valid, and never quotes a password.
    """

    def __init__(
        self, url: str, known: Collection[str] | None, *, has_login: bool = True, may_be_empty: bool = False
    ) -> None:
        address, _, query = url.partition("?")
        self.scheme, _, rest = address.partition("://")
        self.options = parse_options(query, may_be_empty=may_be_empty)
        if known is not None and (unknown := sorted(set(self.options) - set(known))):
            name = "with that name" if "@" in query else shown(unknown[0])
            raise Misuse(f"a {self.scheme}:// URL has no option {name}; known: {', '.join(known)}")
        server, _, self._written_path = rest.partition("/")
        if "@" in self._written_path:
            raise self.invalid()
        login, _, server = server.rpartition("@") if has_login else ("", "", server)
        user, _, password = login.partition(":")
        try:
            self.user, self.password, self.server, path = (
                unquote(part, errors="strict") for part in (user, password, server, self._written_path)
            )
        except UnicodeDecodeError:
            raise Misuse(f"a % in this {self.scheme}:// URL encodes no UTF-8: write é as %C3%A9, % as %25") from None
        self.path = path.strip("/")

    def invalid(self) -> Misuse:
        """Return the error for a URL that cannot be split, which a password mostly causes."""
        return Misuse(
            f"the host or port in this {self.scheme}:// URL is not valid; if it has a password or token, "
            "percent-encode any / ? # @ : % in it (as %2F %3F %23 %40 %3A %25)"
        )

    def host_and_port(self, port: int, host: str = "") -> tuple[str, int]:
        """Return the server's host, without the brackets of IPv6, and its port. The arguments are the defaults."""
        found = re.fullmatch(r"(?:\[(.+)\]|([^:\[\]]*))(?::(.*))?", self.server)
        if not found:
            raise self.invalid()
        in_brackets, plain, written_port = found.groups()
        host = in_brackets or plain or host
        if not is_host(host) or not is_port(written_port or str(port)):
            raise self.invalid()
        return host, int(written_port or port)

    def choice(self, option: str, *values: str) -> str:
        """Return the value of an option, which must be among ``values``. The first of them is the default."""
        if (value := self.options.get(option, values[0])) not in values:
            raise Misuse(f"the URL option {option}= must be {' or '.join(values)}, not {shown(value)}")
        return value

    def literal_path(self, option: str) -> str:
        """Return the path, or the option that stands for it, for a store whose path was released undecoded.

        A path that decoding changes could mean two places, so it is refused.
        """
        written = self._written_path.strip("/")
        if written != self.path:
            raise Misuse(
                f"the {option} in this {self.scheme}:// URL could be {shown(self.path)} or {shown(written)}: "
                f"leave it out of the path, and write ?{option}={quote(written)} for the second, "
                "where this URL has kept its locks so far"
            )
        if written and option in self.options:
            raise Misuse(f"this URL names its {option} twice: leave out the path or {option}=")
        return self.options.get(option, written)


def resolve_aliases(url: str) -> str:
    """Return ``url`` with the scheme and the options that holdfast's engines read. An unknown scheme stays as it is.

    Raises `Misuse` for a SQLite URL of SQLAlchemy without an absolute path.
    """
    written, separator, rest = url.partition("://")
    if not separator:
        return url
    if written == "sentinel":
        return resolve_aliases(_from_celery_sentinels(rest))
    address, _, query = rest.partition("?")
    scheme = re.sub(r"^(db|sqla)\+", "", written)  # Celery's prefixes for a URL of SQLAlchemy
    kind, plus, driver = scheme.partition("+")
    kind = ALIASES.get(kind, kind)
    options = query
    has_celery_prefix = scheme != written
    is_of_sqlalchemy = driver in DRIVERS.get(kind, ()) or (has_celery_prefix and kind in DRIVERS and not plus)
    if is_of_sqlalchemy:
        if kind == "sqlite" and not re.match(r"/(/|\w:)", address):
            raise Misuse(
                f"this {written}:// URL has no absolute path, so processes in other folders would not share the "
                "locks: write sqlite:////path/to/file.db"
            )
        scheme = kind
        options = options.replace("+", "%20")  # libpq does not read + as a space
    else:
        scheme = kind + plus + driver
    if scheme == "redis+socket":
        scheme = "unix"
        options = re.sub(r"\bvirtual_host=", "db=", options)
    elif kind == "rediss":
        options = re.sub(r"(?<=\bssl_cert_reqs=)CERT_(\w+)", lambda found: found[1].lower(), options)
    elif scheme == "mysql":
        options = _without("charset", options)  # holdfast stores only ASCII
    elif scheme == "postgresql" and driver == "asyncpg":
        options = re.sub(r"(^|&)ssl=(?!true)", r"\1sslmode=", _without("prepared_statement_cache_size", options))
    if (scheme, options) == (written, query):
        return url
    return SecretUrl(f"{scheme}://{address}{'?' if options else ''}{options}")


def scheme_of(url: str) -> str:
    """Return the scheme of ``url``, with aliases resolved."""
    return resolve_aliases(url).partition("://")[0]


def warn_if_relative(path: str) -> None:
    """Log a warning if the ``path`` after ``sqlite://`` was probably meant to be relative, as in SQLAlchemy."""
    top = path[1:].partition("/")[0]
    is_odd = top in (".", "..") or not os.path.isdir(f"/{top}") or _is_another_file(path)
    if top and is_odd and sys.platform != "win32":
        get_logger("holdfast.engine").warning(
            "sqlite://%s means the file %s, and not one in the current folder as it does to SQLAlchemy: write four "
            "slashes and the absolute path", path, path,
        )  # fmt: skip


def _is_another_file(path: str) -> bool:
    return os.path.isfile(path[1:]) and not (os.path.exists(path) and os.path.samefile(path, path[1:]))


def _without(option: str, query: str) -> str:
    return "&".join(pair for pair in query.split("&") if pair.partition("=")[0] != option)


def _from_celery_sentinels(rest: str) -> str:
    """Join Celery's ``sentinel://host;sentinel://host`` into one URL. The first login and database count, as there."""
    parts = [part.partition("?") for part in re.split(r";\s*sentinel://", rest.rstrip(";"))]
    servers = [address.partition("/") for address, _, _ in parts]
    hosts = ",".join([servers[0][0], *(server.rpartition("@")[2] for server, _, _ in servers[1:])])
    query = "&".join(options for _, _, options in parts if options)
    services = set(re.findall(r"(?:^|&)master_name=([^&]+)", query)) or {ONLY_SERVICE}
    if len(services) > 1 or any("@" in path for _, _, path in servers) or "@" in query:
        raise Misuse(
            "this URL is not valid: write sentinel://:password@host:port/0;sentinel://… with at most one master_name, "
            "and any / ? @ in a password as %2F %3F %40"
        )
    url = f"redis+sentinel://{hosts}/{services.pop()}/{servers[0][2]}?{_without('master_name', query)}"
    return SecretUrl(url.removesuffix("?"))
