"""Reads and makes rows of SQLModel. Reading changes neither the row nor its session."""

import sys
from typing import Any

from .._insides.modules import imported


def can_exist() -> bool:
    """Return whether the program can have rows at all."""
    return "sqlmodel" in sys.modules


def is_table(model: Any) -> bool:
    """Return whether the instances of a model of pydantic are rows."""
    return bool(model.model_config.get("table"))


def is_mapped(kind: type) -> bool:
    """Return whether the instances of a class are rows of Django or SQLAlchemy."""
    return hasattr(kind, "__mapper__") or any(base.__module__ == "django.db.models.base" for base in kind.__mro__)


def refuse_mapped(dataclass: type) -> None:
    """Raise `TypeError` if SQLAlchemy maps a dataclass to a table."""
    if hasattr(dataclass, "__mapper__"):
        raise TypeError(f"a row of SQLAlchemy, such as this {dataclass.__name__}, cannot be stored")


def read_row(row: Any) -> tuple[dict[str, object], bool]:
    """Return a row's columns, and whether it is saved. Raises `TypeError` if `make_row` could not bring it back."""
    kind = row.__class__
    state = imported("sqlalchemy").inspect(row)
    if any(state.dict.get(relationship.key) for relationship in state.mapper.relationships):
        raise TypeError(f"the related rows of a {kind.__name__} cannot be stored")
    unloaded = state.unloaded.intersection(kind.model_fields)
    if unloaded and state.async_session:  # a query would fail and keep a connection
        raise TypeError(f"the columns of a {kind.__name__} are not loaded, as after a commit")
    queried = _query_columns(state, sorted(unloaded)) if unloaded and state.persistent else {}
    columns = {name: queried[name] if name in queried else getattr(row, name) for name in kind.model_fields}
    return columns, state.has_identity


def make_row(kind: type[object], columns: dict[str, object], *, is_saved: bool) -> object:
    """Return a row with these columns. Its constructor does not validate them."""
    row = kind(**columns)
    if is_saved:  # or else its relationships would seem empty, and a session would insert it again
        imported("sqlalchemy.orm").make_transient_to_detached(row)
    return row


def _query_columns(state: Any, names: list[str]) -> dict[str, object]:
    """Return the database's values for some columns of a row, such as those that a commit has expired.

    Reading the attributes would load them into the row. A later query replaces only expired values, so a caller that
    selects the row again, perhaps under a lock, would then get the old values and lose an update.
    """
    mapper = state.mapper
    # The table's own columns escape the application's filters, such as one for soft deletes, as a refresh does.
    columns = [mapper.column_attrs[name].columns[0] for name in names]
    is_this_row = [column == value for column, value in zip(mapper.primary_key, state.identity, strict=True)]
    query = imported("sqlalchemy").select(*columns).select_from(mapper.persist_selectable).where(*is_this_row)
    # Another session would lack this one's uncommitted writes, and its settings, such as its tenant's schema.
    session = state.session
    bind_arguments = {"mapper": mapper}
    if hasattr(session, "shard_chooser"):
        bind_arguments["shard_id"] = state.identity_token
    execute = imported("sqlalchemy.orm").Session.execute  # SQLModel's override warns that it is deprecated
    was_in_transaction = session.in_transaction()
    try:
        with session.no_autoflush:
            values = execute(session, query, bind_arguments=bind_arguments).one()
    finally:
        if session.in_transaction() and not was_in_transaction:
            session.get_transaction().close()  # a commit or a rollback would expire the session's other rows
    return dict(zip(names, values, strict=True))
