"""Blocks SQLAlchemy operations that would bypass the check of fencing tokens.

Classes with the `Fenced` mixin have their token checked whenever a session flushes one of their objects. ORM statements
and bulk methods change rows without such a flush. This module makes them raise `Misuse` for those classes.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Iterator
from typing import Any, cast

import sqlalchemy
from sqlalchemy import Delete, Insert, Update, event
from sqlalchemy.orm import InstanceState, Mapper, ORMExecuteState, Session
from sqlalchemy.sql import visitors

from ...errors import Misuse
from .rows import Fenced

CHECKED = "holdfast_checked"
"""The name of an SQLAlchemy execution option that marks a statement as already checking its fencing token.

This module refuses ORM statements that change `Fenced` rows, unless they have this option. `execute_fenced` sets it.
"""


def _refuse(what: str, mapper: Mapper[Any]) -> None:
    """Reject a SQLAlchemy operation that would bypass a model's check of fencing tokens, by raising `Misuse`.

    ``what`` names the operation, such as "bulk_save_objects()". ``mapper`` identifies the model. Do nothing if neither
    the model nor a subclass has such a check.
    """
    if any(issubclass(one.class_, Fenced) for one in mapper.self_and_descendants):
        name = mapper.class_.__name__
        raise Misuse(
            f"{what} would change rows of {name} without checking their fencing tokens. Use "
            "execute_fenced(session, update(…), lease), or change the objects and flush the session. For an "
            f"unchecked write, run the statement on {name}.__table__"
        )


@event.listens_for(Session, "do_orm_execute")
def _refuse_statements(state: ORMExecuteState) -> None:
    """Raise `Misuse` if an ORM statement would change rows of a `Fenced` model without checking their fencing token.

    Nested statements, such as a CTE or one passed to ``from_statement``, are checked too.
    """
    if state.execution_options.get(CHECKED):
        return
    for part in visitors.iterate(cast(Any, state.statement)):
        if isinstance(part, (Update, Delete)):
            for mapper in _changed_by(part):
                _refuse("this statement", mapper)
        elif isinstance(part, Insert) and _replaces_rows(part):
            for mapper in _changed_by(part):
                _refuse("this INSERT, unless it has on_conflict_do_nothing(),", mapper)


def _changed_by(statement: Any) -> Iterator[Mapper[Any]]:
    """Yield the SQLAlchemy mapper of each ORM class whose rows ``statement`` changes. There may be several, because on
    MySQL one UPDATE can change several tables.
    """
    # SQLAlchemy has no public way to ask for the columns that a statement sets.
    for target in (statement.table, *(getattr(statement, "_values", None) or ())):
        entity = getattr(target, "_annotations", {}).get("parententity")
        if entity is not None:
            yield entity.mapper


def _replaces_rows(statement: Any) -> bool:
    """Return whether an INSERT also changes rows that exist: ON CONFLICT DO UPDATE and its like."""
    # SQLAlchemy has no public way to ask for these parts of a statement.
    on_conflict = getattr(statement, "_post_values_clause", None)
    prefixes = " ".join(str(prefix) for prefix, _ in getattr(statement, "_prefixes", ()))
    return "REPLACE" in prefixes.upper() or (
        on_conflict is not None and type(on_conflict).__name__ != "OnConflictDoNothing"
    )


def _guard(name: str, changed: Callable[[Any], Iterable[Mapper[Any]]]) -> None:
    """Patch the SQLAlchemy `Session` method ``name``, such as "bulk_save_objects", to raise `Misuse` if it would bypass
    a check of fencing tokens. SQLAlchemy has no event hook for such methods.

    ``changed`` is a function that tells which models a call writes to. It takes the call's first argument,
    and returns their mappers.
    """
    method: Callable[..., Any] = getattr(Session, name)

    @functools.wraps(method)
    def guarded(self: Session, first: Any, *args: Any, **options: Any) -> Any:
        if name == "bulk_save_objects":
            first = list(first)
        for mapper in changed(first):
            _refuse(f"{name}()", mapper)
        return method(self, first, *args, **options)

    setattr(Session, name, guarded)


def _mappers_of_stored(objects: Iterable[object]) -> Iterable[Mapper[Any]]:
    states = (cast("InstanceState[Any]", sqlalchemy.inspect(one)) for one in objects)
    return {state.mapper for state in states if state.has_identity}


_guard("bulk_save_objects", _mappers_of_stored)
_guard("bulk_update_mappings", lambda entity: [sqlalchemy.inspect(entity).mapper])
