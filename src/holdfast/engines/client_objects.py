"""Finds the engine for an object that `connect` is given in place of a URL, without importing any driver."""

from __future__ import annotations

from importlib.util import find_spec
from typing import Any, NoReturn

from .._util.wrappers import class_names, is_mock, unwrapped
from ..errors import Misuse

_BACKEND_METHODS = ("read", "write", "delete", "list", "time", "watch", "wait", "close")
_TYPICAL_METHODS = ("execute_command", "get_children", "getconn", "advisory_locks")
"""A method of a Redis client, of a KazooClient, of a psycopg pool, and of a `DocumentStore`."""


def client_behind(target: Any) -> Any:
    """Return the client that ``target`` wraps, or else ``target``."""
    # A backend may pass unknown attributes on to a client of its own. It must keep its locks in documents all the same.
    if _engine_of_class(target) == "document":
        return target
    if _is_mock_of_client(target):
        # A test may import an application whose client is patched, and never take a lock. So the refusal has to wait
        # for the first use, as it does in a function that opens connections to PostgreSQL.
        return _refuse_mock if find_spec("psycopg") else _refuse_mock()
    for name in _TYPICAL_METHODS:
        client = unwrapped(target, name)
        if "DocumentStore" in class_names(client):
            # Of other clients, only the settings are read. A backend is called, so a wrapper's own methods count.
            return unwrapped(target, *_BACKEND_METHODS)
        if client is not target:
            return client
    return target


def engine_of(client: Any) -> str | None:
    """Return the name of the engine that takes ``client``, or None."""
    if engine := _engine_of_class(client):
        return engine
    # A wrapper with methods of its own is known by the owner of its other methods, or by its pool of connections.
    parts = [unwrapped(client, name) for name in (*_TYPICAL_METHODS, *_BACKEND_METHODS)]
    parts += [getattr(client, name, None) for name in ("connection_pool", "nodes_manager")]
    if engine := next(filter(None, map(_engine_of_class, parts)), None):
        return engine
    if isinstance(getattr(client, "chroot", None), str):
        return "zookeeper"
    is_pool = isinstance(getattr(client, "conninfo", None), str) and hasattr(client, "getconn")
    return "postgres" if is_pool or callable(client) else None


def _is_mock_of_client(target: object) -> bool:
    return _engine_of_class(target) is None and any(is_mock(getattr(target, name, None)) for name in _TYPICAL_METHODS)


def _refuse_mock() -> NoReturn:
    raise Misuse(
        "connect() was given a mock, which cannot keep locks: in tests, connect to memory://, or use a client of "
        "holdfast.testing"
    )


def _engine_of_class(client: object) -> str | None:
    modules = {kind.__module__ for kind in type(client).__mro__}
    packages = {module.partition(".")[0] for module in modules}
    if "DocumentStore" in class_names(client):
        return "document"
    if packages & {"redis", "valkey"}:
        return "redis"
    if "kazoo.client" in modules:
        return "zookeeper"
    if f"{__package__}.postgres.target" in modules or any(name.startswith("psycopg") for name in packages):
        return "postgres"
    return None
