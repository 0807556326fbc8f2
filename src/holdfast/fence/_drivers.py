"""What `row` needs of each SQL driver: to run a statement, and to learn whether a transaction is open."""

import inspect
from typing import Any, override

from .._util.autocommit import has_committed
from .._util.wrappers import unwrapped
from ..errors import Misuse

_SAVEPOINT = "SAVEPOINT holdfast_fence"

_NO_SUCH_SAVEPOINT = 1305  # of MySQL, which forgets a savepoint at once outside a transaction
_NO_ACTIVE_TRANSACTION = "25P01"  # of PostgreSQL, which refuses the savepoint there
_CANNOT_BE_PREPARED = 1295  # of MySQL
_TRANSACTION_IN_PROGRESS = 1568  # of MySQL


def driver_for(cursor: Any, placeholder: str) -> Driver:
    """Return the adapter for a cursor, or for a connection of asyncpg. Raises `Misuse` for anything else."""
    kind = unwrapped(cursor, "fetchval").__class__
    if all(hasattr(kind, name) for name in ("fetchval", "is_in_transaction")):
        return AsyncpgConnection(cursor)
    if not hasattr(cursor, "rowcount"):
        raise Misuse(
            f"fence.row() takes a cursor or a connection of asyncpg, not {type(cursor).__module__}."
            f"{type(cursor).__name__}; with SQLAlchemy, use holdfast.integrations.sqlalchemy.execute_fenced()"
        )
    connection: Any = getattr(cursor, "connection", None)
    if _is_from("MySQLdb", connection) and connection.get_autocommit():
        return SavepointCursor(cursor, connection, placeholder)
    if _is_from("pg8000", connection) and connection.autocommit:
        return SavepointCursor(cursor, connection, placeholder)
    # Django's cursor hands on the driver's own `close`, but wraps `execute` and `fetchall`.
    if connection is None and _is_from("mysql.connector", unwrapped(cursor, "close")):
        return ConnectorCursor(cursor, connection, placeholder)
    return Pep249Cursor(cursor, connection, placeholder)


def _is_from(package: str, given: object) -> bool:
    return any(kind.__module__.startswith(f"{package}.") for kind in given.__class__.__mro__)


class Pep249Cursor:
    """A cursor, blocking or of asyncio. If its connection does not show otherwise, it counts as in a transaction."""

    def __init__(self, cursor: Any, connection: Any, placeholder: str) -> None:
        self.placeholder = placeholder
        self.connection = connection
        self._cursor = cursor
        # In psycopg's pipeline mode, a cursor may show the result of an earlier statement, so each gets a new cursor.
        # The status of the transaction lags too.
        pipeline_status = getattr(getattr(connection, "pgconn", None), "pipeline_status", 0)
        self._is_piped = pipeline_status in (1, 2)  # on, or aborted

    def execute(self, statement: str, parameters: list[Any]) -> Any:
        return (self.connection if self._is_piped else self._cursor).execute(statement, parameters)

    def probe(self, empty_update: str) -> str | None:
        """Return a statement that changes nothing, and after which `is_outside_transaction` is reliable.

        Return None if the next statement cannot commit by itself, which saves `row` a round trip.
        """
        if not self._is_idle():
            return None
        if hasattr(self.connection, "in_transaction"):  # SQLite, which shows its setting only to its own thread
            return empty_update
        settings = ("autocommit", "autocommit_mode")  # of psycopg, and of PyMySQL
        may_autocommit = all(getattr(self.connection, setting, None) is not False for setting in settings)
        return empty_update if may_autocommit else None

    async def is_outside_transaction(self) -> bool:
        return self._is_idle()

    def _is_idle(self) -> bool:
        return not self._is_piped and has_committed(self.connection)

    def has_updated_one_row(self, reply: object) -> bool:
        return not self._is_piped and bool(self._cursor.rowcount == 1)

    async def fetch(self, statement: str, parameters: list[Any]) -> Any:
        new_cursor = await settled(self.execute(statement, parameters))
        return await settled((new_cursor if self._is_piped else self._cursor).fetchall())


class SavepointCursor(Pep249Cursor):
    """A cursor that may autocommit, and whose driver does not show a BEGIN. A savepoint asks the server instead."""

    @override
    def probe(self, empty_update: str) -> str | None:
        return empty_update

    @override
    async def is_outside_transaction(self) -> bool:
        try:
            await settled(self.execute(_SAVEPOINT, []))
            await settled(self.execute(f"RELEASE {_SAVEPOINT}", []))
        except Exception as error:
            if _error_code(error) in (_NO_SUCH_SAVEPOINT, _NO_ACTIVE_TRANSACTION):
                return True
            raise
        return False


class ConnectorCursor(SavepointCursor):
    """A cursor of mysql-connector, which does not show its connection. Only the server knows the setting."""

    @override
    def probe(self, empty_update: str) -> str | None:
        return "SELECT @@autocommit"

    @override
    async def is_outside_transaction(self) -> bool:
        [setting] = await settled(self._cursor.fetchall())
        if not int(only_value(setting)):
            return False
        try:
            return await super().is_outside_transaction()
        except Exception as error:
            if _error_code(error) != _CANNOT_BE_PREPARED:
                raise
        # A prepared cursor cannot set a savepoint. This statement is the second choice, because it fails inside a
        # transaction, so that tracing shows an error for a correct call. The transaction survives that error.
        try:
            await settled(self.execute("SET TRANSACTION READ WRITE", []))
        except Exception as error:
            if _error_code(error) == _TRANSACTION_IN_PROGRESS:
                return False
            raise
        return True


def _error_code(error: Exception) -> object:
    """Return the server's code in an error of a driver, or in Django's copy of that error."""
    first: Any = error.args[0] if error.args else None
    return first.get("C") if first.__class__ is dict else first  # pg8000 passes all fields of the server's reply


class AsyncpgConnection:
    """The same as `Pep249Cursor` for a connection of asyncpg, which has no cursors of PEP 249."""

    placeholder = "$1"

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    def execute(self, statement: str, parameters: list[Any]) -> Any:
        return self.connection.execute(statement, *parameters)

    def probe(self, empty_update: str) -> str | None:
        return None if self.connection.is_in_transaction() else empty_update

    async def is_outside_transaction(self) -> bool:
        return not self.connection.is_in_transaction()

    def has_updated_one_row(self, reply: object) -> bool:
        return reply == "UPDATE 1"

    async def fetch(self, statement: str, parameters: list[Any]) -> Any:
        return await self.connection.fetch(statement, *parameters)


type Driver = Pep249Cursor | AsyncpgConnection


async def settled(reply: Any) -> Any:
    """Return the reply of a driver, which has to be awaited if the driver is of asyncio."""
    return await reply if inspect.isawaitable(reply) else reply


def only_value(found: Any) -> Any:
    """Return the value of a row with one column, which a driver may give as a sequence, a mapping or bare."""
    if hasattr(found, "values"):
        return next(iter(found.values()))
    return found[0] if hasattr(found, "__getitem__") else found
