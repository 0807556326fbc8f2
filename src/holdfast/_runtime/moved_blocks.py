"""Finds out whether other code may end a ``with`` block while the work that began it waits.

A block in a plain function ends only when that function goes on. But a generator can be handed to another thread or
task, with its open block. A plain block records nothing about its place, so this asks the garbage collector who has the
block's exit. That is slow, and is done only before a wait for oneself would be refused.
"""

from __future__ import annotations

import gc
from collections.abc import Callable
from types import AsyncGeneratorType, CoroutineType, FrameType, FunctionType, GeneratorType, MethodType
from typing import Any, cast

from . import call_stack

_GENERATORS = (GeneratorType, AsyncGeneratorType)
_EXITS = ("__exit__", "__aexit__")


def may_end_elsewhere(exit_call: object, *, stops_loop: bool) -> bool:
    """Return False only if it is certain that ``exit_call`` will not be called before the running code goes on.

    A wait that ``stops_loop`` also keeps all asynchronous generators from being finished.
    """
    generators = _other_generators((GeneratorType,) if stops_loop else _GENERATORS)
    for generator in generators:
        # The collector cannot see into a generator that is running in another thread, so that may have the exit. It
        # may also be resumed at any moment, which is why its state is read on both sides of the look.
        was_running = _is_running(generator)
        referents = map(id, gc.get_referents(generator))
        if was_running or _is_running(generator):
            return True
        if id(exit_call) in referents:
            # The generator of a `@contextmanager` is as bound to its place as the statement that has entered it.
            outer_exit = _exit_of_helper(generator)
            return outer_exit is None or may_end_elsewhere(outer_exit, stops_loop=stops_loop)
    # A statement keeps its exit to itself. Whatever else has it, such as an `ExitStack`, can be handed on.
    statements = (FrameType, CoroutineType, *_GENERATORS)
    return any(type(referrer) not in statements for referrer in gc.get_referrers(exit_call))


def _other_generators(kinds: tuple[type, ...]) -> list[Any]:
    """Return the unfinished generators that may have a ``with`` statement, except those that the caller runs in."""
    callers = call_stack.running_frames()
    generators = [found for found in gc.get_objects() if type(found) in kinds]
    return [generator for generator in generators if _may_have_block(generator, callers)]


def _may_have_block(generator: Any, callers: set[int]) -> bool:
    frame: FrameType | None = generator.gi_frame if type(generator) is GeneratorType else generator.ag_frame
    return frame is not None and id(frame) not in callers and frame.f_code.co_name != "<genexpr>"


def _is_running(generator: Any) -> bool:
    if type(generator) is GeneratorType:
        return bool(generator.gi_running)
    return bool(generator.ag_running) and generator.ag_await is None


def _exit_of_helper(generator: object) -> Callable[..., object] | None:
    """Return the exit that was looked up on the context manager that contextlib has made of ``generator``, or None.

    From Python 3.14 on, a statement makes no such object. The caller then waits, as it does in any doubt.
    """
    for found in gc.get_objects():
        is_exit = type(found) is MethodType and _is_exit_of_contextlib(found.__func__)
        if is_exit and getattr(found.__self__, "gen", None) is generator:
            return cast("Callable[..., object]", found)
    return None


def _is_exit_of_contextlib(function: object) -> bool:
    return type(function) is FunctionType and function.__module__ == "contextlib" and function.__name__ in _EXITS
