"""The settings for connecting to a PostgreSQL server.

The user supplies a URL, a psycopg pool whose settings are copied, or a function that opens connections.
"""

import inspect
import math
import os
import platform
import re
import secrets
from collections.abc import Callable, Mapping
from contextvars import Context, copy_context
from functools import partial
from typing import Any, override
from urllib.parse import unquote

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from ..._transport.credentials import Credentials
from ..._transport.urls import is_port, parse_options, resolve_aliases
from ..._util.contexts import on_top_of
from ..._util.wrappers import unwrapped
from ...errors import Misuse, Unsupported, shown
from .history import ServerHistory
from .hosts import each_host

SCHEMA = "holdfast"
OPTIONS = ("schema", "listen_url", "ends_with_connection", "max_connections", "direct")
"""The options in a URL that holdfast reads. All others go to libpq."""

MAX_CONNECTIONS = 9
"""The default limit. A client has more than one connection only under load: see growth.py."""

_IDENTIFIER = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,62}")
_COMMIT_OPTION = re.compile(r"(?:^|\s)(?:-c\s*|--)synchronous[_-]commit=(\S*)")


class Postgres:
    """The settings for using a PostgreSQL database with holdfast. Pass an instance to `holdfast.connect`.

    ``source`` is a URL, a ``psycopg_pool`` pool, or a function that returns a new ``psycopg`` connection at each call.
    holdfast copies only the settings of a pool, and opens its own connections.

    ``schema`` is the name of the database schema for holdfast's tables.

    ``listen_url`` is a second URL of the same database, used to receive notifications (LISTEN/NOTIFY). Set it if
    ``source`` goes through a transaction pooler, and make it bypass the pooler.

    If ``ends_with_connection`` is true, a lock is released as soon as the server notices that its holder's connection
    is closed. Even a short network failure can then make a holder lose its lock.

    ``max_connections`` is how many connections a client may have, including the one that receives notifications. It
    opens more than one only under load. By default it may have 9, but only while the server has many to spare.

    Set ``direct`` if ``source`` leads to a proxy that gives each connection its own session, as Neon's direct
    address does. holdfast cannot tell such a proxy from a pooler. Never set it for a pooler in transaction mode.
    """

    direct = False
    """Whether the user has said that no pooler is in between."""

    drops_replies = False
    """Set once a reply was found missing. New connections then have only one call in flight."""

    context = Context()
    """The variables that the function for connections may need, such as secrets. Background tasks have none."""

    credentials: Credentials[dict[str, Any]] | None = None
    """The settings from a URL, with its latest user and password."""

    handshake_s = math.inf
    """How long the last connection took to open, without the look-up of its name."""

    _listens_for: Postgres | None = None
    """The target whose ``listen_url`` this is, if any."""

    def __init__(
        self,
        source: Any,
        *,
        schema: str = SCHEMA,
        listen_url: str | None = None,
        ends_with_connection: bool = False,
        max_connections: int | None = None,
        direct: bool = False,
    ) -> None:
        chosen = None if max_connections is None else str(max_connections)
        url = source if isinstance(source, str) else ""
        options: dict[str, str] = {}
        if isinstance(source, str):
            source, options = _split_options(resolve_aliases(source))
            schema = options.get("schema", schema)
            listen_url = options.get("listen_url", listen_url)
            ends_with_connection = _parse_bool(options, "ends_with_connection", ends_with_connection)
            direct = _parse_bool(options, "direct", direct)
            chosen = options.get("max_connections", chosen)
        most = str(MAX_CONNECTIONS) if chosen is None else chosen
        if not re.fullmatch("[0-9]{1,4}", most) or int(most) < 2:
            raise Misuse(f"max_connections= must be a whole number from 2 to 9999, not {shown(most)}")
        self.max_connections = int(most)
        self.has_chosen_max_connections = chosen is not None
        if not _IDENTIFIER.fullmatch(schema) or schema.lower().startswith("pg_"):
            raise Misuse(
                f"schema= must be a plain name, not {shown(schema)}: use at most 63 letters, digits and "
                "underscores, and do not start with a digit or with pg_"
            )
        self.schema = schema
        self.direct = direct
        self.ends_with_connection = ends_with_connection
        self.make: Callable[[], Any] | None = None
        if isinstance(source, str):
            given = parse_url(source)
            self.credentials = Credentials(url, partial(_settings_in, given))
        elif hasattr(source, "conninfo") and hasattr(source, "kwargs"):
            pool = unwrapped(source, "getconn")
            context = copy_context()  # a pool's settings may be functions of the application
            self._settings_of_pool: Callable[[], dict[str, Any]] = lambda: on_top_of(context).run(
                _settings_of_pool, pool
            )
            given = {} if callable(source.conninfo) or callable(source.kwargs) else _settings_of_pool(source)
        elif isinstance(source, psycopg.Connection | psycopg.AsyncConnection):
            raise Misuse(
                "holdfast needs connections of its own and can't use one of yours: give a URL, a pool, or a function "
                "that makes connections (lambda: psycopg.connect(...))"
            )
        elif callable(source):
            self.make = source
            self.context = copy_context()
            given = {}
        else:
            raise Misuse(f"Postgres() takes a URL, a psycopg pool or a function, not {type(source).__name__}")
        self.where = _where(given)
        self.identity = _identity(given, source) + f"#{schema}"
        self.listener = self if listen_url is None else Postgres(listen_url, schema=schema)
        if "listen_url" in options:
            self.listener.credentials = Credentials(url, partial(_listeners_settings_in, self.listener._conninfo()))
        self.listens_elsewhere = listen_url is not None
        if self.listens_elsewhere:
            self.listener._listens_for = self
        # A call that times out closes its connection, which must not end the leases that are tied to the listener's.
        self.listens_with_calls = not self.listens_elsewhere and not ends_with_connection
        """Whether signals arrive on one of the connections for calls, and not on one of their own."""
        self.history: ServerHistory = ServerHistory()
        self.listener.history = self.history
        self.avoided: tuple[str, str] = ("", "")
        """The host and port that last left a call unanswered or was refused. The other hosts are tried first."""
        self.polls = False
        """Set once it is known that signals cannot arrive, so that waiters poll."""

    @override
    def __getstate__(self) -> dict[str, Any]:
        """Leave the context out of a pickle or a copy, since Python cannot pickle one."""
        return {name: value for name, value in vars(self).items() if name != "context"}

    def _conninfo(self) -> Mapping[str, Any]:
        return self._settings_of_pool() if self.credentials is None else self.credentials.current

    @property
    def runs_application_code(self) -> bool:
        """Whether connecting may call a function of the application. Only a URL is certain to bring none."""
        return self.credentials is None

    @property
    def raised_commit_levels(self) -> tuple[str, ...]:
        """The levels of ``synchronous_commit`` that holdfast raises to ``on``: those weaker than the URL asks for.

        The environment, a pool and a function do not count, since their settings are meant for the application.
        """
        if self._listens_for is not None:
            # `history` also learns the level from the listener, which must not make the calls seem replicated.
            return self._listens_for.raised_commit_levels
        options = self.credentials.current.get("options", "") if self.credentials else ""
        levels = _COMMIT_OPTION.findall(options.lower())
        asked = levels[-1] if levels else "on"
        if asked in ("off", "false", "no", "0"):
            return ()
        return ("off",) if asked == "local" else ("off", "local")

    @property
    def is_asynchronous(self) -> bool:
        return self.make is not None and inspect.iscoroutinefunction(self.make)

    @property
    def hosts(self) -> list[str]:
        """The hosts from the URL, the environment or a service file. A directory or "" means a Unix socket."""
        defaults = psycopg.pq.Conninfo.get_defaults()
        params: dict[str, Any] = {option.keyword.decode(): (option.val or b"").decode() for option in defaults}
        params |= self._conninfo()
        found = [host for name in ("host", "hostaddr") for host in str(params.get(name) or "").split(",") if host]
        if service := params.get("service"):  # The URL names a service, and libpq finds its host in a service file.
            found.append(f"service {service}")
        return found or [""]

    def attempts(self) -> list[bytes]:
        """Return libpq's connection settings for each host, in the order in which to try them."""
        params = dict(self._conninfo())
        params.setdefault("fallback_application_name", "holdfast")
        params.pop("connect_timeout", None)  # each call has a timeout of its own
        hosts = each_host(params)
        if len(hosts) > 1 and not os.environ.get("PGTARGETSESSIONATTRS"):
            params.setdefault("target_session_attrs", "read-write")
        made: list[tuple[bool, int, bytes]] = []
        for number, host in enumerate(hosts):
            params |= host
            place = params.get("host") or params.get("hostaddr"), params.get("port") or self.avoided[1]
            made.append((place == self.avoided, number, make_conninfo("", **params).encode()))
        return [conninfo for _, _, conninfo in sorted(made)]


def _settings_in(first: Mapping[str, Any], url: str) -> dict[str, Any]:
    """Return the settings in a URL, which may have other credentials than the ``first`` settings."""
    params = parse_url(_split_options(resolve_aliases(url))[0])
    names_database = params.get("dbname") or os.environ.get("PGDATABASE")
    if params.get("user") != first.get("user") and not names_database:
        raise Misuse("the URL names no database, so another user would mean another database: name it, and restart")
    return params


def _listeners_settings_in(first: Mapping[str, Any], url: str) -> dict[str, Any]:
    return _settings_in(first, _split_options(resolve_aliases(url))[1]["listen_url"])


def parse_url(url: str) -> dict[str, Any]:
    """Parse a postgresql:// URL into connection settings. Raises `Misuse` if it is not valid."""
    try:
        params = conninfo_to_dict(url)
    except psycopg.Error as error:
        # Repeat the error only if it names an unknown option, because other errors may quote the password.
        text = " ".join(str(error).split())
        query = url.partition("?")[2]
        why = f": {text}" if "invalid URI query parameter" in text and "@" not in query and "%40" not in query else ""
        raise Misuse(f"libpq rejects this postgresql:// URL{why or '; ' + _ESCAPING_HINT}") from None
    hosts = str(params.get("host", "")).split(",")
    ports = str(params.get("port", "")).split(",")
    if any("@" in host for host in hosts) or not all(port == "" or is_port(port) for port in ports):
        raise Misuse(f"the host or port in this postgresql:// URL is not valid; {_ESCAPING_HINT}")
    if len(ports) > 1:
        # The hosts may also come from hostaddr, a service or the environment.
        count = len(hosts if params.get("host") else each_host({**params, "port": ""}))
        if count != len(ports):
            raise Misuse(f"the URL has {count} hosts and {len(ports)} ports: give one port, or one for each host")
    return dict(params)


_ESCAPING_HINT = "in a password, the characters / ? # @ : [ ] % must be written as %2F %3F %23 %40 %3A %5B %5D %25"


def _split_options(url: str) -> tuple[str, dict[str, str]]:
    """Return the URL without holdfast's own options, and those options."""
    login = re.match(r"\w*://[^@/]*@", url)  # In this part of the URL, libpq treats a ? as a part of the password.
    base, separator, query = url[login.end() if login else 0 :].partition("?")
    if not separator:
        return url, {}
    # This only rejects an option with two different values; libpq would silently use the last one.
    parse_options(query)
    base = (login[0] if login else "") + base
    options: dict[str, str] = {}
    # The options for libpq are not percent-decoded, because its rules for % are stricter than Python's.
    rest: list[str] = []
    for pair in filter(None, query.split("&")):
        name, _, value = pair.partition("=")
        if name in OPTIONS:
            options[name] = unquote(value)
        else:
            rest.append(pair)
    return base + ("?" + "&".join(rest) if rest else ""), options


def _parse_bool(options: Mapping[str, str], name: str, default: bool) -> bool:
    text = options.get(name, str(default))
    if text.lower() in ("true", "1", "yes", "on"):
        return True
    if text.lower() in ("false", "0", "no", "off"):
        return False
    raise Misuse(f"the URL option {name}= must be true or false, not {text!r}")


def _settings_of_pool(pool: Any) -> dict[str, Any]:
    conninfo: Any = pool.conninfo() if callable(pool.conninfo) else pool.conninfo
    options: Any = (pool.kwargs() if callable(pool.kwargs) else pool.kwargs) or {}
    if inspect.isawaitable(conninfo) or inspect.isawaitable(options):
        raise Unsupported(
            "this psycopg pool gets its connection settings from a coroutine, which holdfast cannot await: "
            "pass a function that opens a connection instead"
        )
    try:
        params = conninfo_to_dict(conninfo)
    except psycopg.Error:
        raise Misuse(
            "libpq rejects the conninfo of the psycopg pool passed to holdfast: check the pool's connection string"
        ) from None
    known = {option.keyword.decode() for option in psycopg.pq.Conninfo.get_defaults()}
    return {**params, **{name: value for name, value in options.items() if name in known}}


def _where(params: Mapping[str, Any]) -> str:
    """Return the hosts and ports as text for messages, like "host:port,host:port"."""
    host = params.get("host") or params.get("hostaddr") or os.environ.get("PGHOST") or "localhost"
    port = params.get("port") or os.environ.get("PGPORT") or "5432"
    ports = str(port).split(",")
    places: list[str] = []
    for number, name in enumerate(str(host).split(",")):
        own_port = ports[number] if number < len(ports) else ports[0]  # a single port is that of all hosts
        places.append(f"{name}:{own_port or 5432}")
    return ",".join(places)


def _identity(params: Mapping[str, Any], source: Any) -> str:
    """Return a text that identifies a PostgreSQL database and is the same for all clients."""
    if not params and not isinstance(source, str):
        # The settings come from a function, so the database is unknown.
        return f"postgres:{secrets.token_hex(8)}"
    where = _where(params)
    hosts = [place.rpartition(":")[0] for place in where.split(",")]
    local = any(host in ("localhost", "127.0.0.1", "::1") or host.startswith(("/", "@")) for host in hosts)
    database = params.get("dbname") or os.environ.get("PGDATABASE") or params.get("user") or ""
    return f"postgres:{platform.node() + ':' if local else ''}{where}/{unquote(str(database))}"
