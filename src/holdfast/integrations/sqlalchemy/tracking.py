"""Follows a writer's token: onto a `Fenced` object, into a session, and onto the copy that ``merge`` makes."""

import functools
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager
from typing import Any, cast

import sqlalchemy
from sqlalchemy import event
from sqlalchemy.orm import InstanceState, Mapper, Session, SessionTransaction

from .own_tokens import NO_TOKEN, copy_to_session, own_token, remember, tokens_of
from .rows import Fenced


@event.listens_for(Fenced, "mapper_configured", propagate=True)
def _watch_assignments(mapper: Mapper[Any], cls: type[Fenced]) -> None:
    if "fence" in mapper.columns:
        event.listen(cls.fence, "set", _on_assignment, raw=True)


def _on_assignment(state: InstanceState[Any], token: object, *_: object) -> None:
    remember(state, token)


@event.listens_for(Fenced, "load", propagate=True, raw=True)
def _on_loaded(state: InstanceState[Any], *_: object) -> None:
    if state.session is not None and (token := own_token(state, state.session)) != NO_TOKEN:
        remember(state, token)


@event.listens_for(Session, "pending_to_persistent", raw=True)
def _on_inserted(session: Session, state: InstanceState[Any]) -> None:
    if not issubclass(state.class_, Fenced):
        return
    copy_to_session(state)
    if own_token(state, session) <= 0:  # SQLModel's constructor assigns the default, 0, which no writer has chosen
        remember(state, NO_TOKEN)
        tokens_of(session).new_rows.add(state.key)


@event.listens_for(Session, "after_transaction_end")
def _forget_new_rows(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None:
        tokens_of(session).new_rows.clear()


@event.listens_for(Session, "detached_to_persistent", raw=True)
def _on_attached(session: Session, state: InstanceState[Any]) -> None:
    if issubclass(state.class_, Fenced):
        remember(state, own_token(state, session))


@contextmanager
def _keeping_tokens(session: Session, instances: Iterable[object]) -> Generator[None]:
    """Give the copies that a merge makes the tokens of ``instances`` and of their related objects."""
    sources: list[InstanceState[Any]] = []
    for instance in instances:
        state = cast("InstanceState[Any] | None", sqlalchemy.inspect(instance, raiseerr=False))
        if isinstance(state, InstanceState):  # SQLAlchemy reports anything else
            sources += [state, *(related for _, _, related, _ in state.mapper.cascade_iterator("merge", state))]
    # The tokens are read first, since the merge assigns `fence`, which may hold a token that was only reloaded.
    tokens = {
        state.key: own_token(state, session) for state in sources if state.key and issubclass(state.class_, Fenced)
    }
    yield
    for key, token in tokens.items():
        if (copy := session.identity_map.get(key)) is not None:
            remember(sqlalchemy.inspect(copy), token)


def _wrap_merge(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    def merge(self: Session, instance: object, **options: Any) -> Any:
        with _keeping_tokens(self, [instance]):
            return method(self, instance, **options)

    return merge


def _wrap_merge_all(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    def merge_all(self: Session, instances: Iterable[object], **options: Any) -> Any:
        instances = list(instances)
        with _keeping_tokens(self, instances):
            return method(self, instances, **options)

    return merge_all


# A merge has no event. SQLAlchemy 2.0 has no `merge_all`.
for _name, _wrap in (("merge", _wrap_merge), ("merge_all", _wrap_merge_all)):
    if hasattr(Session, _name):
        setattr(Session, _name, _wrap(getattr(Session, _name)))
