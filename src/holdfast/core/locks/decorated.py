"""Inspects the functions that locks decorate: their parameters, and whether their bodies run under the lock."""

import functools
import inspect
from annotationlib import Format
from collections.abc import Callable
from contextlib import AsyncContextDecorator, ContextDecorator
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, NamedTuple, cast

from ..._util.messages import get_logger
from ...errors import Misuse

log = get_logger("holdfast.lock")

_LAZY: tuple[type, ...] = (CoroutineType, GeneratorType, AsyncGeneratorType, ContextDecorator, AsyncContextDecorator)

_UNBOUND = object()

_NAMED = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)


class CalledFunction(NamedTuple):
    """A decorated function, its signature, and the arguments that are already bound, as by `functools.partial`."""

    function: Callable[..., Any]
    signature: inspect.Signature
    args: tuple[Any, ...]
    keywords: dict[str, Any]
    is_wrapped: bool
    """Whether another decorator sits below the lock's, and may supply arguments that the caller did not pass."""

    def has(self, names: set[str]) -> bool:
        """Return whether each of ``names`` is a parameter, other than ``*args`` and ``**kwargs``."""
        return names <= {name for name, parameter in self.signature.parameters.items() if parameter.kind in _NAMED}

    @property
    def extra(self) -> str:
        """The name of the function's ``**kwargs``, or ""."""
        kinds = {parameter.kind: name for name, parameter in self.signature.parameters.items()}
        return kinds.get(inspect.Parameter.VAR_KEYWORD, "")

    def arguments(self, args: tuple[Any, ...], keywords: dict[str, Any]) -> dict[str, Any]:
        """Return the value of each parameter in a call, with the defaults."""
        args = (*self.args, *args)
        keywords = {**self.keywords, **keywords}
        try:
            bound = self.signature.bind(*args, **keywords)
        except TypeError:
            if not self.is_wrapped:
                raise
            bound = self.signature.bind_partial(*args, **keywords)
        bound.apply_defaults()
        return {**bound.arguments.get(self.extra, {}), **bound.arguments}

    def passed(self, args: tuple[Any, ...], keywords: dict[str, Any]) -> set[str]:
        """Return the names of the arguments that a call passes itself, without defaults and those that are bound."""
        already_bound = self.signature.bind_partial(*self.args).arguments
        positional = self.signature.bind_partial(*self.args, *args).arguments
        # The values are compared, because the call may have added to the `*args` of a partial object.
        changed = {name for name, value in positional.items() if already_bound.get(name, _UNBOUND) is not value}
        return changed | keywords.keys()


def function_with(names: set[str] | None, function: Callable[..., Any]) -> CalledFunction:
    """Return the outermost function behind decorators that has these parameters, or else the innermost."""
    args: tuple[Any, ...] = ()
    keywords: dict[str, Any] = {}
    is_wrapped = False
    while True:
        # Check for a partial object first: it may carry `__wrapped__` like a decorator's wrapper, but does not take the
        # same parameters as the wrapped function.
        if isinstance(function, functools.partial):
            args = (*function.args, *args)
            keywords = {**function.keywords, **keywords}
            function = function.func
        elif inspect.ismethod(function):
            args = (function.__self__, *args)
            function = function.__func__
        else:
            inner = getattr(function, "__wrapped__", None)
            try:
                # An annotation may name a class that only type checkers import.
                signature = inspect.signature(function, follow_wrapped=False, annotation_format=Format.FORWARDREF)
            except ValueError:  # a wrapper that is written in C, as that of `functools.cache`
                if inner is None:
                    raise
            else:
                called = CalledFunction(function, signature, args, keywords, is_wrapped)
                if inner is None or (names is not None and called.has(names)):
                    return called
            function = inner
            is_wrapped = True


def is_method_object(function: object) -> bool:
    """Return whether ``function`` is the result of ``@classmethod`` or ``@staticmethod``, which cannot be called."""
    return isinstance(function, (classmethod, staticmethod))


def decorate_inside(decorator: Callable[..., Any], method: Any) -> Any:
    """Apply ``decorator`` to the function inside a `classmethod` or `staticmethod`."""
    return type(method)(decorator(method.__func__))


def check_result[R](function: Callable[..., Any], result: R, *, is_recorded: bool = False) -> R:
    """Return what ``function`` has returned under a lock. Raises `Misuse` if its body would run only afterwards.

    Behind another decorator, only the result reveals a generator function or a coroutine function. A result that is not
    known to be the function's own body gets only a warning, since it may just iterate over finished work. If the call
    ``is_recorded``, every coroutine is refused.
    """
    if issubclass(type(result), _LAZY):
        lazy = getattr(result, "gen", result)  # `contextmanager` keeps its generator there
        _refuse_or_warn(function, lazy, is_recorded=is_recorded)
    return result


def _refuse_or_warn(function: Callable[..., Any], lazy: Any, *, is_recorded: bool) -> None:
    is_coroutine = issubclass(type(cast(object, lazy)), CoroutineType)
    inner = inspect.unwrap(function, stop=inspect.iscoroutinefunction)
    if is_coroutine:
        is_own_body = inner is not function and inspect.iscoroutinefunction(inner)
    else:
        innermost = inspect.unwrap(inner)
        is_own_body = inspect.isgeneratorfunction(innermost) or inspect.isasyncgenfunction(innermost)
    if not is_own_body and getattr(lazy, "__name__", "<genexpr>") == "<genexpr>":
        return  # a generator expression most likely goes over results that are ready
    message = (
        f"the function returned {lazy!r}, which would run after its lock is released: run it inside the function, and "
        "for async work use an asyncio lock from holdfast.aio"
    )
    if is_own_body or (is_recorded and is_coroutine):
        if is_coroutine:
            lazy.close()  # or Python warns as well
        raise Misuse(message)
    log.warning("%s", message)
