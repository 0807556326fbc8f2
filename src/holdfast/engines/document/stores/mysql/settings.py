"""Builds PyMySQL's settings from a URL, or from a connection of the application."""

import inspect
from collections.abc import Callable
from contextvars import copy_context
from typing import Any

from ....._insides.interruptions import raise_interruption
from ....._insides.pymysql_connection import wants_tls
from ....._transport.urls import BackendUrl, resolve_aliases
from ....._util.contexts import on_top_of
from ....._util.wrappers import unwrapped
from .....errors import Misuse, Unavailable, shown

OPTIONS = ("table", "unix_socket", "ssl_ca", "ssl_cert", "ssl_key")


class PasswordFunction:
    """The application's function that returns a password."""

    def __init__(self, function: Callable[[], object]) -> None:
        if not callable(function) or inspect.iscoroutinefunction(function):
            raise Misuse("password= must be a function that returns the password, and not an async one")
        self._function = function
        self._context = copy_context()  # the function may need variables that background threads lack

    def __call__(self) -> str | bytes:
        try:
            password = on_top_of(self._context).run(self._function)
        except Exception as error:
            raise_interruption(error)
            raise Unavailable(f"the function for MySQL's password raised {type(error).__name__}: {error}") from error
        if not isinstance(password, str | bytes):
            raise Misuse(f"the function for MySQL's password returned {type(password).__name__}, not a string")
        return password


def settings_of(connection: Any) -> dict[str, Any]:
    """Return the settings with which PyMySQL opens another connection like the given one."""
    connection = unwrapped(connection, "get_host_info")
    if not any(kind.__module__ == "pymysql.connections" for kind in type(connection).__mro__):
        raise Misuse(f"MySqlStore takes a URL or a connection of PyMySQL, not {shown(type(connection).__name__)}")
    database: str | bytes | None = connection.db
    if not database:
        raise Misuse("the given PyMySQL connection names no database: pass database=… to pymysql.connect()")
    settings = {name: getattr(connection, name) for name in ("host", "port", "user", "password", "unix_socket")}
    settings["database"] = database.decode(connection.encoding) if isinstance(database, bytes) else database
    settings["ssl"] = connection.ctx if wants_tls(connection) else None
    return {name: value for name, value in settings.items() if value}


def parse_url(url: str, table: str) -> tuple[dict[str, Any], str]:
    """Parse a ``mysql://`` URL into the settings for PyMySQL and the name of the table."""
    parts = BackendUrl(resolve_aliases(url), OPTIONS, may_be_empty=True)
    options = parts.options
    database = parts.path
    table = options.pop("table", table)
    host, port = parts.host_and_port(3306, "127.0.0.1")
    host_and_path = url.partition("?")[0].rpartition("@")[2]
    if "#" in host_and_path:
        raise Misuse("a # ends the name of the database in a mysql:// URL: remove it and what follows, or write %23")
    if not database or "/" in database:
        raise Misuse("a mysql:// URL must end with the name of the database, as in mysql://user:password@host/database")
    settings: dict[str, Any] = {"host": host, "port": port, "database": database, **options}
    if options.get("ssl_ca") == "system":
        settings["ssl_ca"] = ""  # with None, PyMySQL would not check the host name
    if "ssl_ca" in options:
        settings |= {"ssl_verify_cert": True, "ssl_verify_identity": True}
    if parts.user:
        settings["user"] = parts.user
    if parts.password:
        settings["password"] = parts.password
    return settings, table
