"""Builds PyMySQL's connection settings, from a URL or from an existing connection that the application passes in."""

from __future__ import annotations

from typing import Any
from urllib.parse import unquote, urlsplit

from .....errors import Misuse, shown
from ....common.urls import is_host, is_port, parse_options

OPTIONS = ("table", "unix_socket", "ssl_ca", "ssl_cert", "ssl_key")


def settings_of(connection: Any) -> dict[str, Any]:
    """Return the settings with which PyMySQL opens another connection like the given one."""
    if not any(kind.__module__ == "pymysql.connections" for kind in type(connection).__mro__):
        raise Misuse(f"MySqlStore takes a URL or a connection of PyMySQL, not {shown(type(connection).__name__)}")
    database: str | bytes | None = connection.db
    if not database:
        raise Misuse("the given PyMySQL connection names no database: pass database=… to pymysql.connect()")
    # Find out whether the user asked for TLS. In newer releases of PyMySQL, `ssl` can be set even if they did not, so
    # prefer `_ssl_required` where it exists.
    wants_tls = getattr(connection, "_ssl_required", connection.ssl)
    settings = {name: getattr(connection, name) for name in ("host", "port", "user", "password", "unix_socket")}
    settings["database"] = database.decode(connection.encoding) if isinstance(database, bytes) else database
    settings["ssl"] = connection.ctx if wants_tls else None
    return {name: value for name, value in settings.items() if value}


def parse_url(url: str, table: str) -> tuple[dict[str, Any], str]:
    """Parse a ``mysql://`` URL into the settings for PyMySQL and the name of the table."""
    _, _, rest = url.partition("://")
    address, _, query = rest.partition("?")
    options = parse_options(query)
    if unknown := sorted(set(options) - set(OPTIONS)):
        raise Misuse(f"a mysql:// URL has no option {shown(unknown[0])}; known: {', '.join(OPTIONS)}")
    table = options.pop("table", table)
    parts = urlsplit(f"//{address}")
    _, _, server = parts.netloc.rpartition("@")
    host, port = _host_and_port(server)
    if "@" in parts.path or not is_host(host) or not is_port(port):
        raise Misuse(
            "the host or port in this mysql:// URL is not valid; if it has a password, percent-encode any / "
            "? # @ : % in the password (as %2F %3F %23 %40 %3A %25)"
        )
    database = unquote(parts.path.strip("/"))
    if not database or "/" in database:
        raise Misuse("a mysql:// URL must end with the name of the database, as in mysql://user:password@host/database")
    settings: dict[str, Any] = {"host": host, "port": int(port), "database": database, **options}
    if "ssl_ca" in options:
        settings |= {"ssl_verify_cert": True, "ssl_verify_identity": True}
    if parts.username:
        settings["user"] = unquote(parts.username)
    if parts.password:
        settings["password"] = unquote(parts.password)
    return settings, table


def _host_and_port(server: str) -> tuple[str, str]:
    if server.startswith("["):  # an IPv6 address
        host, _, rest = server[1:].partition("]")
        return host, rest.removeprefix(":") or "3306"
    host, _, port = server.partition(":")
    return host or "127.0.0.1", port or "3306"
