"""Reads and makes rows of SQLModel. Columns that a commit has expired are read without disturbing the session."""

from __future__ import annotations

import contextlib
import re
import sys
from collections import defaultdict
from collections.abc import Generator, Iterable
from typing import Any

from .._insides.modules import imported
from .._insides.sqlalchemy_statements import joined_by_options

_INFO_KEY = "holdfast loaded rows"
_UPSERT_CLAUSES = ("OnConflictDoUpdate", "OnDuplicateClause")  # each dialect has its own class


def can_exist() -> bool:
    """Return whether the program can have rows at all."""
    return "sqlmodel" in sys.modules


def is_table(model: Any) -> bool:
    """Return whether the instances of a model of pydantic are rows."""
    return bool(model.model_config.get("table"))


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
    if state.async_session and state.unloaded & kind.model_fields.keys():  # a load would fail and keep a connection
        raise TypeError(f"the columns of a {kind.__name__} are not loaded, as after a commit")
    with _loading_columns(state):
        columns = {name: getattr(row, name) for name in kind.model_fields}
    return columns, state.has_identity


def make_row(kind: type[object], columns: dict[str, object], *, is_saved: bool) -> object:
    """Return a row with these columns. Its constructor does not validate them."""
    row = kind(**columns)
    if is_saved:  # or else its relationships would seem empty, and a session would insert it again
        imported("sqlalchemy.orm").make_transient_to_detached(row)
    return row


@contextlib.contextmanager
def _loading_columns(state: Any) -> Generator[None]:
    """Leave a row's session as it was, although the block reads columns that a commit has expired.

    Only the database has those values. Another session would lack this one's settings, such as its tenant's schema.
    """
    if not state.persistent:
        yield
        return
    session = state.session
    unloaded = state.unloaded
    was_expired = state.expired
    was_in_transaction = session.in_transaction()
    earlier_rows = session.info.get(_INFO_KEY)
    try:
        if earlier_rows:
            earlier_rows.is_loading = True
        with session.no_autoflush:
            yield
    finally:
        if earlier_rows:
            earlier_rows.is_loading = False
        if session.in_transaction() and not was_in_transaction:
            session.get_transaction().close()  # a commit or a rollback would expire the session's other rows
            if _INFO_KEY not in session.info:
                session.info[_INFO_KEY] = _LoadedRows(session)
            session.info[_INFO_KEY].follow(state, unloaded - state.unloaded)
            if was_expired:
                _mark_expired(state, unloaded - state.unloaded)


def _mark_expired(state: Any, names: set[str]) -> None:
    """Make `session.get` reload a row. `session.expire` would also empty the row and its related rows."""
    state.expired = True
    state.expired_attributes.update(names)


def _is_upsert(query: Any) -> bool:
    return query.is_insert and any(type(part).__name__ in _UPSERT_CLAUSES for part in query.statement.get_children())


def _updated_tables(query: Any) -> set[str]:
    """Return the lowercase names of the tables that a statement may update. In raw SQL, any word can be such a name."""
    if not query.is_update and not _is_upsert(query):
        words = set(re.findall(r"\w+", getattr(query.statement, "text", "").lower()))
        return words if "update" in words else set()
    tables = query.bind_mapper.tables if query.bind_mapper else [query.statement.table]
    return {table.description.lower() for table in tables}


def _loads_rows_at_once(query: Any) -> bool:
    is_streamed = query.execution_options.get("yield_per") or query.execution_options.get("stream_results")
    only_writes = query.statement.is_dml and not getattr(query.statement, "exported_columns", True)
    return query.is_orm_statement and not is_streamed and not only_writes


def _selected_mappers(query: Any) -> list[Any]:
    """Return the mappers whose rows a query returns. None stands for any."""
    if descriptions := getattr(query.statement, "column_descriptions", None):
        inspect = imported("sqlalchemy").inspect
        return [inspect(column["entity"]).mapper for column in descriptions if column.get("entity") is not None]
    if not query.statement.is_dml:
        return [query.bind_mapper]
    own_table = query.bind_mapper.persist_selectable
    returned = query.statement.exported_columns
    returns_own_columns = all(own_table.corresponding_column(column) is not None for column in returned)
    return [query.bind_mapper if returns_own_columns else None]


def _joined_by_default(mapper: Any) -> list[Any]:
    relationships = [relationship for kind in mapper.self_and_descendants for relationship in kind.relationships]
    return [relationship.mapper for relationship in relationships if relationship.lazy in ("joined", False)]


def _loaded_families(query: Any) -> set[Any] | None:
    """Return the base mappers whose rows a query may load, besides a row that it refreshes. None stands for all.

    Only a joined relationship counts. Every other way to load one sends a query of its own.
    """
    try:
        left = _joined_by_default(query.bind_mapper) if query.is_column_load else _selected_mappers(query)
        left += joined_by_options(query.statement)
    except AttributeError:  # an unknown kind of statement, or version of SQLAlchemy
        return None
    families: set[Any] = set()
    while left:
        if (mapper := left.pop()) is None:
            return None
        if mapper.base_mapper not in families:
            families.add(mapper.base_mapper)
            left += _joined_by_default(mapper.base_mapper)
    return families


def _load_missing_columns(state: Any, names: Iterable[str]) -> None:
    """Load the columns that a query has left out, as with `load_only`, or that its flush may have changed."""
    missing = [name for name in names if name in state.mapper.column_attrs and name not in state.dict]
    if missing and state.persistent and state.object is not None:
        deleted_meanwhile = imported("sqlalchemy").exc.InvalidRequestError
        with state.session.no_autoflush, contextlib.suppress(deleted_meanwhile):
            state.session.refresh(state.object, missing)


class _LoadedRows:
    """The rows that were loaded between two transactions of a session.

    They must stay loaded, since pydantic dumps an expired row as ``{}``. But a query replaces only expired values, so a
    caller that selects such a row again, perhaps under a lock, would get the old values and lose an update.
    """

    def __init__(self, session: Any) -> None:
        self._families: defaultdict[Any, dict[Any, set[str]]] = defaultdict(dict)
        """The names of each row's loaded columns, by the row's base mapper and its state."""
        self.is_loading = False
        """Whether the query is that of `_loading_columns`, whose values are no fresher than the earlier ones."""
        listen = imported("sqlalchemy").event.listen
        listen(session, "after_transaction_create", self._expire_at_begin)
        listen(session, "do_orm_execute", self._expire_at_update)
        listen(session, "do_orm_execute", self._let_query_replace)
        listen(session, "after_commit", self._forget)

    def follow(self, state: Any, names: set[str]) -> None:
        self._families[state.mapper.base_mapper][state] = names

    def _rows(self, families: Iterable[Any] | None = None) -> list[Any]:
        """Return the states of the rows of these base mappers, or of all."""
        chosen = self._families if families is None else families
        return [state for family in chosen for state in self._families.get(family, ())]

    def _forget(self, session: Any) -> None:
        if not session.in_nested_transaction():
            self._families.clear()

    def _expire_at_begin(self, session: Any, transaction: Any) -> None:
        if transaction.origin.name == "BEGIN":  # the end of `session.begin()` expires the rows in any case
            for state in self._rows():
                self._expire(session, state)

    def _expire_at_update(self, query: Any) -> None:
        # The rows stay expired. Loading them again would cost a query for each row after each statement.
        if any(self._families.values()) and (names := _updated_tables(query)):
            for state in self._rows():
                if any(table.description.lower() in names for table in state.mapper.tables):
                    self._expire(query.session, state)

    def _let_query_replace(self, query: Any) -> Any:
        """Hide the values of the rows that a query may load, while it runs.

        Other rows are left alone: hiding takes time, and another thread would dump a hidden row as ``{}``.
        """
        if not any(self._families.values()) or self.is_loading or not _loads_rows_at_once(query):
            return None
        if not (states := self._rows(_loaded_families(query))):
            return None
        modified = {state for state in states if state.modified}
        old_values = {state: self._hide(query.session, state) for state in states}
        try:
            # Without this option, the rows would be filled only when the caller fetches them.
            result = query.invoke_statement(execution_options={"prebuffer_rows": True})
            for state, values in old_values.items():
                is_found = not values.keys().isdisjoint(state.dict)
                is_flushed = state in modified and not state.modified
                if is_found or is_flushed:
                    _load_missing_columns(state, values)
            return result
        finally:
            for state, values in old_values.items():
                self._restore(state, values)

    def _take_unchanged(self, session: Any, state: Any) -> set[str]:
        """Stop following a row. Return the names of its loaded columns, except those that the caller has changed."""
        names = self._families[state.mapper.base_mapper].pop(state)
        if state.object is None or state.session is not session or not state.persistent:
            return set()
        if state.modified:
            names &= state.unmodified
        version_column = state.mapper.version_id_col
        if version_column is not None and (state.modified or state.object in session.deleted):
            # The flush must check the version that the caller has seen. A reloaded one would hide a conflict.
            names.discard(state.mapper.get_property_by_column(version_column).key)
        return names.intersection(state.dict)

    def _expire(self, session: Any, state: Any) -> None:
        if names := self._take_unchanged(session, state):
            session.expire(state.object, [*names])

    def _hide(self, session: Any, state: Any) -> dict[str, object]:
        """Make a row look expired, and return its values. `session.expire` would void a list that the caller holds."""
        names = self._take_unchanged(session, state)
        state.expired_attributes.update(names)
        values = state.dict
        return {name: values.pop(name) for name in names}

    def _restore(self, state: Any, old_values: dict[str, object]) -> None:
        """Put back the hidden values that the query has not replaced, and follow those columns again."""
        values = state.dict
        if missing := old_values.keys() - values.keys():
            self.follow(state, missing)
            values.update({name: old_values[name] for name in missing})
            if not state.expired:
                state.expired_attributes.difference_update(missing)
