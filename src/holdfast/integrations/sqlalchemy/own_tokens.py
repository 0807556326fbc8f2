"""Remembers the token that a writer has set on a row.

The attribute ``fence`` cannot keep it, since each reload replaces it with the token of the row's last writer. The
object remembers the token, for when it moves to another session. The session does too, since it drops unused objects.
"""

from collections import OrderedDict
from typing import Any
from weakref import WeakKeyDictionary

from sqlalchemy.orm import InstanceState, Session

MAX_ROWS = 10_000
"""For how many rows a session remembers tokens, so that a session that is never closed does not grow forever."""

NO_TOKEN = -(2**64)
"""Lower than any stored fence. 0 counts as a token, since ``row.fence = row.fence`` sets it on a new row."""

_INFO_KEY = "holdfast token"


class SessionTokens:
    """The tokens that were used in one session."""

    def __init__(self) -> None:
        self.of_rows: OrderedDict[object, int] = OrderedDict()
        """By the row's identity key, with the latest at the end."""
        self.of_statements: dict[object, int] = {}
        """For each table, the last token that `execute_fenced` has stored."""
        self.new_rows: set[object] = set()
        """The identity keys of the rows that the current transaction has inserted without a token."""


_sessions: WeakKeyDictionary[object, SessionTokens] = WeakKeyDictionary()


def tokens_of(session: Session) -> SessionTokens:
    """Return the tokens that were used since the session was last closed."""
    # A closed session may be reused by another writer. Closing has no event, but replaces the identity map.
    return _sessions.setdefault(session.identity_map, SessionTokens())


def own_token(state: InstanceState[Any], session: Session) -> int:
    """Return the token with which ``session`` writes an object, or `NO_TOKEN`."""
    of_object: int = state.info.get(_INFO_KEY, NO_TOKEN)
    return max(of_object, tokens_of(session).of_rows.get(state.key, NO_TOKEN))


def remember(state: InstanceState[Any], token: object) -> None:
    """Note the writer's token for an object. An SQL expression counts as no token."""
    if isinstance(token, int) and token != NO_TOKEN:
        state.info[_INFO_KEY] = token
    else:
        state.info.pop(_INFO_KEY, None)
    copy_to_session(state)


def copy_to_session(state: InstanceState[Any]) -> None:
    """Let an object's session remember the object's token, if the row has a key by now."""
    if state.session is None or state.key is None:
        return
    tokens = tokens_of(state.session).of_rows
    tokens.pop(state.key, None)
    if _INFO_KEY in state.info:
        tokens[state.key] = state.info[_INFO_KEY]
    if len(tokens) > MAX_ROWS:
        tokens.popitem(last=False)
