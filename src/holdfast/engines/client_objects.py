"""Finds the engine for an object that `connect` is given in place of a URL, without importing any driver.

### Passing your own client

In place of a URL, `connect` accepts these objects:

- A ``Redis`` or ``RedisCluster`` from redis-py or ``redis.asyncio``. For Sentinel, pass what ``master_for()`` returns.
- A ``KazooClient``.
- A psycopg pool, or a function that returns a new psycopg connection. To add options, wrap it in `Postgres`.
- The client of a document store, wrapped in [its class](engines.md), as in ``MySqlStore(pymysql_connection)``.

holdfast copies the client's address, login and TLS options, and opens its own connections, with its own retries, health
checks and pool sizes. The exception is a ``MongoClient``, whose connections holdfast shares.

Proxies such as ``LocalProxy``, ``SimpleLazyObject`` and Flask extensions are unwrapped. Subclasses work too, but
holdfast does not call methods that you override, such as ``execute_command``.

- ``Redis``: holdfast also copies the socket options, ``credential_provider``, ``connection_class`` and
  ``redis_connect_func``. It ignores ``protocol``, the client-side cache and maintenance notifications.
- ``Sentinel``: as for ``Redis``, and holdfast also copies ``sentinel_kwargs`` and ``force_master_ip``. It ignores
  ``min_other_sentinels``, because it asks for a majority itself. It also ignores an overridden ``discover_master`` and
  subclasses of ``SentinelManagedConnection``.
- ``RedisCluster``: as for ``Redis``, and holdfast also copies ``address_remap``. It ignores ``connection_pool_class``,
  ``require_full_coverage`` and reading from replicas.
- A psycopg pool: holdfast copies libpq's parameters, but ignores ``connection_class`` and ``configure``. If you use
  those to log in or to set a role, pass a function that returns such a connection instead.
- ``KazooClient``: holdfast also copies the chroot, ``timeout``, ``default_acl`` and ``randomize_hosts``. It ignores
  ``client_id``, ``handler``, ``read_only``, and any login that you add after `connect`.
- A PyMySQL connection: holdfast ignores ``bind_address``, ``ssl_disabled``, ``server_public_key``, ``auth_plugin_map``
  and ``init_command``.
- ``boto3.Session``: holdfast uses everything except the timeouts and S3's addressing style in ``~/.aws/config``.
- A Kubernetes client: holdfast also copies ``proxy`` and ``no_proxy``. It ignores ``ca_cert_data``,
  ``assert_hostname``, ``proxy_headers``, ``proxy_ssl_context``, ``socket_options`` and default headers.

For an SQLAlchemy engine, pass its URL, and note that the URL does not include the engine's ``connect_args``. You also
need a URL for ``renewer="process"`` and for the nodes of a key-value store. A holdfast client that was made from a
redis-py object cannot be pickled.
"""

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
