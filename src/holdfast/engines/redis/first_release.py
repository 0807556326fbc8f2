"""How exclusive locks are shared with the *first release*: holdfast's oldest version. Others can skip this file.

A lock is stored in one of two layouts. The *older* one is that of `scripts`, and the only one that the first release
reads. The *newer* one is that of `lock_scripts`, and is faster.

Both layouts use the same hash, and every script refuses the other layout. So a lock never has a holder in each. After
a refusal, a client repeats its request for the other layout, and tries that layout first from then on. A client of the
first release raises `Misuse` instead.

To spare the first release that error, a namespace is *flagged* while the first release may be using it. A free lock
gets the older layout in a flagged namespace, and otherwise the newer one. The flag lasts for an hour. It is the third
number in the key of the namespace's last token, and is set in two cases:

- A client has HOLDFAST_REDIS_LOCK_LAYOUT=1.
- A script finds a *trace* of the first release: a turnstile's key ``t`` whose value lacks the space that later releases
  append. See ``lua/_first_release.lua``.

The first release reads the last token only from ``t``. So the scripts write that key while the flag lasts.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable

from ..._transport.redis.protocol import ScriptCall, bulk
from ..._transport.redis.script import Script
from ...contract import LAYOUT
from ...errors import Misuse, shown
from ...model import Turnstile

LAYOUT_VARIABLE = "HOLDFAST_REDIS_LOCK_LAYOUT"
"""Set to 1, this keeps locks in the older layout. It is no URL option, since the first release would reject that."""

# The replies with which a script refuses a lock that is in the other layout.
IN_OLDER_LAYOUT = f"L {LAYOUT}".encode()
IN_NEWER_LAYOUT = f"L {LAYOUT}.1".encode()


class LayoutWish:
    """The optional last argument of `scripts.ENTER`."""

    UNLESS_FREE = "2"  # refuse a free lock, unless its namespace is flagged
    SET_FLAG = "3"


_UNLESS_FREE = bulk(LayoutWish.UNLESS_FREE)
_SET_FLAG = bulk(LayoutWish.SET_FLAG)

_OWN_NAMES = re.compile("each:|django:migrate:|store:.*:fill:")
"""Matches the names of holdfast's own locks: for batch jobs, Django migrations, and filling a key of a store."""


def is_exclusive(turnstile: Turnstile) -> bool:
    """Return whether the turnstile may use the newer layout. holdfast's own locks keep the older."""
    return (
        turnstile.kind == "lock"
        and turnstile.capacity == 1
        and not turnstile.announces
        and not _OWN_NAMES.match(turnstile.name)
    )


class LayoutChoice:
    """Which layout a client tries first. If ``expects_older`` is None, HOLDFAST_REDIS_LOCK_LAYOUT decides."""

    def __init__(self, expects_older: bool | None) -> None:
        self.expects_older = _is_older_expected() if expects_older is None else expects_older
        self.older_first = self.expects_older
        """Follows the latest refusal. Threads share it without a mutex: a wrong guess costs only one more request."""

    def first(self, call: LockCall) -> ScriptCall:
        """Return the call to begin with, to leave or look at an exclusive lock."""
        return _OlderCall(call.older(), newer=call) if self.older_first else call

    def first_enter(self, call: LockCall) -> ScriptCall:
        """Return the call to begin with, to enter an exclusive lock."""
        if self.expects_older:
            return _OlderCall(_with_argument(call.older(), _SET_FLAG), newer=call)
        if self.older_first:
            # Without `_UNLESS_FREE`, one refusal would keep this client's locks in the slower layout for ever.
            return _OlderCall(_with_argument(call.older(), _UNLESS_FREE), newer=call)
        return call

    def flagging(self, enter: ScriptCall) -> ScriptCall:
        """Return the call that enters any other turnstile. It flags the namespace, if the first release is expected."""
        return _with_argument(enter, _SET_FLAG) if self.expects_older else enter


class LockCall(ScriptCall):
    """A call of a script in `lock_scripts`. ``build_older`` returns the same call for the older layout."""

    __slots__ = ("_build_older", "choice")

    refusal = IN_OLDER_LAYOUT

    def __init__(
        self, script: Script, count: int, rest: bytes, choice: LayoutChoice, build_older: Callable[[], ScriptCall]
    ) -> None:
        super().__init__(script, count, rest)
        self.choice = choice
        self._build_older = build_older

    def older(self) -> ScriptCall:
        """Return the same call for the older layout."""
        return self._build_older()

    def replacement(self) -> ScriptCall:
        self.choice.older_first = True
        return self.older()


class _OlderCall(ScriptCall):
    """A call for the older layout. If the lock is in the newer one, ``newer`` is sent instead."""

    __slots__ = ("_newer",)

    refusal = IN_NEWER_LAYOUT

    def __init__(self, call: ScriptCall, newer: LockCall) -> None:
        super().__init__(call.script, call.count, call.rest)
        self._newer = newer

    def replacement(self) -> ScriptCall:
        self._newer.choice.older_first = False
        return self._newer


def _with_argument(call: ScriptCall, argument: bytes) -> ScriptCall:
    return ScriptCall(call.script, call.count + 1, call.rest + argument)


def _is_older_expected() -> bool:
    layout = os.environ.get(LAYOUT_VARIABLE, "")
    if layout not in ("", "1"):
        raise Misuse(
            f"{LAYOUT_VARIABLE} must be 1 or not set, not {shown(layout)}; unset this environment variable, "
            "unless you need the Redis lock format of holdfast's first version, which 1 selects"
        )
    return layout == "1"
