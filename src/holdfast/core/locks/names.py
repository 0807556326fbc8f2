"""Builds a lock's name from the arguments of a call, for locks that are used as function decorators.

For example, the name ``invoice:{invoice_id}`` is filled in with the decorated function's argument ``invoice_id``.
"""

from __future__ import annotations

import functools
import inspect
import re
import string
from collections.abc import Callable
from contextlib import AsyncContextDecorator, ContextDecorator
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, NamedTuple, TypeVar, cast

from ..._util.messages import get_logger
from ...errors import Misuse

R = TypeVar("R")

log = get_logger("holdfast.lock")

_ADDRESS = re.compile(r" at 0x[0-9a-fA-F]+>")
"""Matches the memory address in Python's default repr of an object, as in ``<Order object at 0x7f3a5c>``."""

_LAZY: tuple[type, ...] = (CoroutineType, GeneratorType, AsyncGeneratorType, ContextDecorator, AsyncContextDecorator)

_FORMATTER = string.Formatter()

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
        return names <= {name for name, one in self.signature.parameters.items() if one.kind in _NAMED}

    @property
    def extra(self) -> str:
        """The name of the function's ``**kwargs``, or ""."""
        kinds = {one.kind: name for name, one in self.signature.parameters.items()}
        return kinds.get(inspect.Parameter.VAR_KEYWORD, "")

    def arguments(self, args: tuple[Any, ...], keywords: dict[str, Any]) -> dict[str, Any]:
        """Return the value of each parameter in a call, with the defaults."""
        args, keywords = (*self.args, *args), {**self.keywords, **keywords}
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


def is_method_object(function: object) -> bool:
    """Return whether ``function`` is the result of ``@classmethod`` or ``@staticmethod``, which cannot be called."""
    return isinstance(function, (classmethod, staticmethod))


def decorate_inside(decorator: Callable[..., Any], method: Any) -> Any:
    """Apply ``decorator`` to the function inside a `classmethod` or `staticmethod`."""
    return type(method)(decorator(method.__func__))


def check_result(function: Callable[..., Any], result: R, *, is_recorded: bool = False) -> R:
    """Return what ``function`` has returned under a lock. Raises `Misuse` if its body would run only afterwards.

    Behind another decorator, only the result shows that. A function may also return a generator over what it has done,
    so one that is not known to be its own body gets a warning. So does a coroutine, unless the call ``is_recorded``.
    """
    if not issubclass(type(result), _LAZY):
        return result
    lazy: Any = getattr(result, "gen", result)  # what `contextmanager` has made
    inner = inspect.unwrap(function, stop=inspect.iscoroutinefunction)
    if is_coroutine := issubclass(type(cast(object, lazy)), CoroutineType):
        is_own = inner is not function and inspect.iscoroutinefunction(inner)
    else:
        is_own = inspect.isgeneratorfunction(inner := inspect.unwrap(inner)) or inspect.isasyncgenfunction(inner)
    if is_own or getattr(lazy, "__name__", "<genexpr>") != "<genexpr>":
        message = f"the function returned {lazy!r}, which would run after its lock is released: run it inside"
        message += " the function, and for async work use an asyncio lock from holdfast.aio"
        if is_own or (is_recorded and is_coroutine):
            if is_coroutine:
                lazy.close()  # or Python warns as well
            raise Misuse(message)
        log.warning("%s", message)
    return result


def call_namer(
    name: str, function: Callable[..., Any], *, drops_calls: bool = False, merges_equal_calls: bool = False
) -> Callable[..., str] | None:
    """Return a function that fills in the lock name template ``name`` from the arguments of a call to ``function``.

    For example, ``invoice:{id}`` becomes ``invoice:7`` for a call with ``id=7``. Return None if the template has no
    placeholders. Raises `Misuse` if a placeholder is not a parameter of ``function``.

    ``drops_calls`` says that calls with the same name count as one. A value of None or "" is refused then, unless its
    placeholder has a conversion, such as ``{coupon!r}``.

    ``merges_equal_calls`` says that calls with equal arguments ask for the same work, as two ticks of a timer do, but
    not two payments. Such a value is accepted then if the name has every argument that the call passes.
    """
    try:
        parsed = [(field, conversion) for _, field, _, conversion in _FORMATTER.parse(name) if field is not None]
    except ValueError as error:
        raise Misuse(f"the placeholders in the lock name {name!r} are not valid: {error}") from None
    if not parsed:
        return None
    roots = {re.split(r"[.[]", field, maxsplit=1)[0]: field for field, _ in parsed}
    needed = [field for field, conversion in parsed if drops_calls and not conversion]
    fields = {field for field, _ in parsed}
    called = function_with(set(roots), function)
    for root, field in roots.items():
        if root not in called.signature.parameters and not (called.extra and root.isidentifier()):
            raise Misuse(
                f"the placeholder {{{field}}} in the lock name {name!r} is not a parameter of {_title(called)}"
            )

    has_warned = False

    def named(*args: Any, **kwargs: Any) -> str:
        nonlocal has_warned
        arguments = called.arguments(args, kwargs)
        for root, field in roots.items():
            if root not in arguments:
                raise Misuse(
                    f"{_title(called)} was called without an argument for the placeholder {{{field}}} in the "
                    f"lock name {name!r}"
                )
        try:
            filled = name.format_map(arguments)
        except (AttributeError, LookupError, TypeError, ValueError) as error:
            raise Misuse(
                f"the placeholders in the lock name {name!r} cannot be filled from the arguments of "
                f"{_title(called)}: {error!r}"
            ) from error
        for field in needed:
            value = _FORMATTER.get_field(field, (), arguments)[0]
            is_missing = value is None or format(value) in ("", "b''")
            if is_missing and not (merges_equal_calls and called.passed(args, kwargs) <= fields):
                raise Misuse(
                    f"{_title(called)} was called with {value!r} for {{{field}}} in {name!r}, so all such calls would "
                    f"count as one: give each a key, or write {{{field}!s}} if that is meant"
                )
        if drops_calls and _ADDRESS.search(filled):  # the next object may get the same address
            raise Misuse(f"{name!r} expands to {filled!r}, with an address: use a stable value, such as {{order.id}}")
        if not has_warned and _ADDRESS.search(filled):
            has_warned = True
            log.warning(
                "the lock name %r expands to a text with the memory address of an object, so each process "
                "gets a different lock: use a placeholder with a stable value, such as {self.id}",
                name,
            )
        return filled

    return named


def _title(called: CalledFunction) -> str:
    return f"{getattr(called.function, '__qualname__', repr(called.function))}{called.signature}"


def function_with(names: set[str] | None, function: Callable[..., Any]) -> CalledFunction:
    """Return the outermost function behind decorators that has these parameters, or else the innermost."""
    args: tuple[Any, ...] = ()
    keywords: dict[str, Any] = {}
    is_wrapped = False
    while True:
        # Check for a partial object first: it may carry `__wrapped__` like a decorator's wrapper, but does not take the
        # same parameters as the wrapped function.
        if isinstance(function, functools.partial):
            args, keywords = (*function.args, *args), {**function.keywords, **keywords}
            function = function.func
        elif inspect.ismethod(function):
            args, function = (function.__self__, *args), function.__func__
        else:
            signature = inspect.signature(function, follow_wrapped=False)
            called = CalledFunction(function, signature, args, keywords, is_wrapped)
            inner = getattr(function, "__wrapped__", None)
            if inner is None or (names is not None and called.has(names)):
                return called
            function, is_wrapped = inner, True
