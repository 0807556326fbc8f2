"""Tells which rows a statement of SQLAlchemy changes. A missing private name raises `AttributeError`.

SQLAlchemy is not imported even for its types, or PyInstaller would bundle it with every program.
"""

from collections.abc import Iterator
from typing import Any


def changed_by(statement: Any) -> Iterator[Any]:
    """Yield the mappers whose rows ``statement`` changes. On MySQL, one UPDATE can change several tables."""
    targets: list[Any] = [statement.table]
    if statement.is_update:
        # SQLAlchemy 2.0 keeps the columns of `ordered_values` apart.
        targets += [*(statement._values or ()), *dict(getattr(statement, "_ordered_values", None) or ())]
    for target in targets:
        if not isinstance(target, str) and (entity := target._annotations.get("parententity")) is not None:
            yield entity.mapper


def replaces_rows(statement: Any) -> bool:
    """Return whether an INSERT also changes rows that exist: ON CONFLICT DO UPDATE and its like."""
    prefixes = " ".join(str(prefix) for prefix, _ in statement._prefixes)
    updates_on_conflict = any(type(clause).__name__ != "OnConflictDoNothing" for clause in _conflict_clauses(statement))
    return "REPLACE" in prefixes.upper() or updates_on_conflict


def _conflict_clauses(statement: Any) -> list[Any]:
    """Return the clauses after an INSERT's values. SQLite allows several, which SQLAlchemy wraps in one element."""
    element = statement._post_values_clause
    if element is None:
        return []
    return list(element.clauses) if type(element).__name__ == "ElementList" else [element]


def with_condition(statement: Any, condition: Any) -> Any:
    """Return a copy of ``statement`` with ``condition`` in place of its WHERE."""
    copy = statement.where()
    copy._where_criteria = (condition,)
    return copy


def sets_by_name(statement: Any, name: str) -> bool:
    """Return whether the ``values`` of an UPDATE have the string ``name`` as a key, as opposed to a column."""
    return name in (statement._values or ())


def split_ordered_values(statement: Any) -> tuple[Any, list[tuple[Any, Any]]]:
    """Return an UPDATE without its ``ordered_values``, and their columns and values. Most statements have none."""
    copy = statement.where()
    if hasattr(statement, "_ordered_values"):  # SQLAlchemy 2.0
        copy._ordered_values = None
        return copy, list(statement._ordered_values or ())
    if not statement._maintain_values_ordering:
        return statement, []
    copy._maintain_values_ordering = False
    copy._values = None
    return copy, list(statement._values.items())


def options_of(statement: Any) -> tuple[Any, ...]:
    """Return what was passed to ``statement.options``."""
    return tuple(statement._with_options)


def executions(result: Any, statement: Any) -> Iterator[tuple[Any, Any, Any]]:
    """Yield, for each shard, the context in which ``statement`` ran, its options, and what listeners added to WHERE."""
    for part in getattr(result, "_results", [result]):
        cursor = getattr(part, "raw", None) or part  # the ORM wraps the result of a RETURNING
        # A listener's copy of a result has no context. In SQLAlchemy 2.0, it lacks even the attribute.
        if (context := getattr(cursor, "context", None)) is not None:
            sent = context.invoked_statement
            yield context, options_of(sent), sent._where_criteria[len(statement._where_criteria) :]
