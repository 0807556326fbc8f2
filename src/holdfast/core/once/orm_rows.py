"""Reads the columns of an SQLModel row that a commit has expired, without disturbing the row's session."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Generator
from typing import Any

from ..._insides.modules import imported

_INFO_KEY = "holdfast loaded rows"
_UPSERT_CLAUSES = ("OnConflictDoUpdate", "OnDuplicateClause")  # each dialect has its own class


@contextlib.contextmanager
def loading_columns(state: Any) -> Generator[None]:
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
    try:
        with session.no_autoflush:
            yield
    finally:
        if session.in_transaction() and not was_in_transaction:
            session.get_transaction().close()  # a commit or a rollback would expire the session's other rows
            if _INFO_KEY not in session.info:
                session.info[_INFO_KEY] = _LoadedRows(session)
            session.info[_INFO_KEY].columns[state] = unloaded - state.unloaded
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


class _LoadedRows:
    """The rows that were loaded between two transactions of a session.

    They must stay loaded, since pydantic dumps an expired row as ``{}``. But a query replaces only expired values, so a
    caller that selects such a row again, perhaps under a lock, would get the old values and lose an update.
    """

    def __init__(self, session: Any) -> None:
        self.columns: dict[Any, set[str]] = {}
        listen = imported("sqlalchemy").event.listen
        listen(session, "after_transaction_create", self._expire_at_begin)
        listen(session, "do_orm_execute", self._expire_at_update)
        listen(session, "do_orm_execute", self._let_query_replace)
        listen(session, "after_commit", self._forget)

    def _forget(self, session: Any) -> None:
        if not session.in_nested_transaction():
            self.columns.clear()

    def _expire_at_begin(self, session: Any, transaction: Any) -> None:
        if transaction.origin.name == "BEGIN":  # the end of `session.begin()` expires the rows in any case
            for state in [*self.columns]:
                self._expire(session, state)

    def _expire_at_update(self, query: Any) -> None:
        # The rows stay expired. Loading them again would cost a query for each row after each statement.
        if self.columns and (names := _updated_tables(query)):
            for state in [*self.columns]:
                if any(table.description.lower() in names for table in state.mapper.tables):
                    self._expire(query.session, state)

    def _let_query_replace(self, query: Any) -> Any:
        """Expire the rows while a query of their class runs. Those that it does not find get their values back."""
        if not self.columns or not query.bind_mapper or query.statement.is_dml or query.is_column_load:
            return None
        is_streamed = query.execution_options.get("yield_per") or query.execution_options.get("stream_results")
        mappers = query.all_mappers or [query.bind_mapper]  # `from_statement` and `lambda_stmt` list none
        states = [state for state in self.columns if any(map(state.mapper.isa, mappers))]
        if is_streamed or not states:
            return None
        old_values = {state: self._expire(query.session, state) for state in states}
        try:
            # Without this option, the rows would be filled only when the caller fetches them.
            return query.invoke_statement(execution_options={"prebuffer_rows": True})
        finally:
            for state, values in old_values.items():
                self._restore(state, values)

    def _expire(self, session: Any, state: Any) -> dict[str, object]:
        """Expire a row's loaded columns, except those that the caller has changed. Return the values that they had."""
        columns = self.columns.pop(state) & state.unmodified
        row = state.object
        if row is None or state.session is not session or not state.persistent:
            return {}
        values = {name: state.dict[name] for name in columns - state.unloaded}
        if values:
            session.expire(row, [*values])
        return values

    def _restore(self, state: Any, values: dict[str, object]) -> None:
        row = state.object
        if row is not None and (missing := state.unloaded & values.keys()):
            self.columns[state] = missing
            was_expired = state.expired  # setting a value clears this
            for name in missing:
                imported("sqlalchemy.orm").attributes.set_committed_value(row, name, values[name])
            if was_expired:
                _mark_expired(state, missing)
