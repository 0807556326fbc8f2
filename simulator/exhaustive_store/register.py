"""What a linearizable key may hold, given the calls and results so far."""

from functools import cache
from typing import Any, NamedTuple

FAILED = "failed"
"""The result of an operation that says it had no effect."""


class Call(NamedTuple):
    id: str
    verb: str
    """"get", "set", or "add", which sets a key that has no value."""
    value: bytes | None = None


class Register(NamedTuple):
    """Each of the ``ways`` is a value, with the results of those ``open`` calls that have taken effect."""

    open: frozenset[Call]
    ways: frozenset[tuple[bytes | None, frozenset[tuple[Call, Any]]]]

    def may_hold(self, value: bytes | None) -> bool:
        return any(value == held for held, _ in self.ways)


@cache
def after(register: Register, event: tuple[Any, ...]) -> Register:
    """Return the register after ``(call,)`` or ``(call, result)``. It has no ways if the result cannot be."""
    call, *result = event
    if result == [FAILED] and call.verb == "get":
        return Register(register.open - {call}, frozenset((held, _without(done, call)) for held, done in register.ways))
    if result:
        ways = [(held, done) for held, done in register.ways if dict(done).get(call, FAILED) == result[0]]
        return Register(register.open - {call}, frozenset((held, _without(done, call)) for held, done in ways))
    calls, ways = register.open | {call}, list(register.ways)
    for held, done in ways:
        for one in calls - dict(done).keys():
            writes = one.verb == "set" or (one.verb == "add" and held is None)
            way = one.value if writes else held, done | {(one, held if one.verb == "get" else writes)}
            if way not in ways:
                ways.append(way)
    return Register(calls, frozenset(ways))


def _without(done: frozenset[tuple[Call, Any]], call: Call) -> frozenset[tuple[Call, Any]]:
    return frozenset(one for one in done if one[0] != call)
