"""UPDATE and DELETE statements that check the fence of each row."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, cast, overload

from sqlalchemy import ColumnElement, Connection, CursorResult, Delete, Update, inspect, select
from sqlalchemy.orm import Session, scoped_session

from ...errors import Misuse, StaleToken
from ...fence import HasToken, token_of
from .refusals import CHECKED
from .rows import Fenced, latest

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession, async_scoped_session


@overload
def execute_fenced(
    connection: Connection | Session | scoped_session[Any], statement: Update | Delete, token: int | HasToken
) -> CursorResult[Any]: ...


@overload
def execute_fenced(
    connection: AsyncConnection | AsyncSession | async_scoped_session[Any],
    statement: Update | Delete,
    token: int | HasToken,
) -> Coroutine[Any, Any, CursorResult[Any]]: ...


def execute_fenced(connection: Any, statement: Update | Delete, token: int | HasToken) -> Any:
    """Execute an UPDATE or DELETE, and raise `StaleToken` if one of its rows was written under a newer lease.

    ``connection`` can also be a session. Await the result if it is one of SQLAlchemy's asyncio extension. ``token`` is
    your lease or its token. After `StaleToken`, roll the transaction back. The table needs a column ``fence``; without
    one, `Misuse` is raised.
    """
    fence = _fence_of(statement)
    number = token_of(token)
    if callable(connection):  # a scoped session, which returns the session of this thread or task
        connection = connection()
    if hasattr(connection, "run_sync"):
        return connection.run_sync(_execute, statement, fence, number)
    return _execute(connection, statement, fence, number)


def _fence_of(statement: Update | Delete) -> ColumnElement[int]:
    """Return the column ``fence`` of the statement's table. Raises `Misuse` if there is none."""
    if not isinstance(statement, (Update, Delete)):  # pyright: ignore[reportUnnecessaryIsInstance]
        raise Misuse(f"execute_fenced() takes an UPDATE or DELETE statement, not {type(statement).__name__}")
    table: Any = statement.table
    if "fence" in table.c:
        return cast("ColumnElement[int]", table.c.fence)
    entity = statement.entity_description.get("entity")
    if isinstance(entity, type) and issubclass(entity, Fenced):
        raise Misuse(
            f"the fence of {entity.__name__} is in the table of its base class: change the objects in a session instead"
        )
    raise Misuse(f"{table} has no column fence: Column('fence', BigInteger, nullable=False, server_default='0')")


def _execute(
    connection: Connection | Session, statement: Update | Delete, fence: ColumnElement[int], number: int
) -> CursorResult[Any]:
    newer = select(fence).where(fence > number).limit(1)
    if statement.whereclause is not None:
        newer = newer.where(statement.whereclause)
    if isinstance(statement, Update):
        # The statement may set the fence itself, by the column's name or by the column.
        statement = statement.values(fence=number).values({fence: number})
    done = connection.execute(statement.where(fence <= number).execution_options(**{CHECKED: True}))
    options: dict[str, Any] = {}
    if isinstance(connection, Session) and (entity := statement.entity_description.get("entity")) is not None:
        options["bind_arguments"] = {"mapper": inspect(entity).mapper}  # A session may have a database for each class.
    found = connection.execute(latest(newer), **options).scalar()
    if found is not None:
        raise StaleToken(f"token {number} is older than {found}, under which a row of {statement.table} was written")
    return cast("CursorResult[Any]", done)
