"""Makes and loads the pickles of whichever release Python imports, and describes objects so that they can be compared.

As a program, it reads the pickled arguments of `pickles`, `samples` and `differences`, and answers with their results.
"""

import dataclasses
import functools
import importlib
import inspect
import pickle
import sys
from collections.abc import Container, Iterable, Mapping
from typing import Any

import holdfast
import holdfast.aio

URL = "redis://127.0.0.1:1"
"""Nothing connects to it."""

NODES = {name: f"{URL}{number}" for number, name in enumerate("abc")}

SHORT = {
    "hf": f"holdfast.connect({URL!r}, patience_s=3.0)",
    "ahf": f"holdfast.aio.connect({URL!r}, patience_s=3.0)",
}

_ONCE = getattr(getattr(holdfast, "Client", None), "once", lambda: None)  # the first releases have neither
IGNORE_ARGUMENTS = {"same_arguments": False} if "same_arguments" in inspect.signature(_ONCE).parameters else {}
"""The options with which `once` compares no arguments, as it did by default up to 0.6.1."""


def make(expression: str) -> Any:
    """Evaluate an expression. It may use `SHORT`, `URL`, `NODES`, and ``module(path)`` for a module of holdfast."""
    names = {**globals(), "module": lambda path: importlib.import_module(f"holdfast.{path}")}
    first = expression.partition(".")[0]
    return eval(SHORT.get(first, first) + expression.removeprefix(first), names)


def pickles(expressions: Iterable[str]) -> dict[str, bytes]:
    return {expression: pickle.dumps(make(expression)) for expression in expressions}


def fields_of(kind: type) -> list[str]:
    """Return the names of the arguments of a dataclass or a named tuple. Other classes have none."""
    if dataclasses.is_dataclass(kind):
        return [one.name for one in dataclasses.fields(kind) if one.init]
    return list(getattr(kind, "_fields", ()))


def samples(names: Container[str]) -> dict[str, tuple[list[str], bytes]]:
    """Return the fields and a pickle of each error and class of plain data in ``names``. A field holds its own name."""
    found = {}
    for kind in _classes():
        fields = fields_of(kind)
        if kind.__name__ not in names:
            continue
        if issubclass(kind, Exception):
            sample = kind("message")
        elif not fields or "__reduce__" in vars(kind):  # its constructor would need real values
            continue
        elif issubclass(kind, tuple):
            sample = tuple.__new__(kind, fields)
        else:
            sample = object.__new__(kind)
            for field in dataclasses.fields(kind):
                object.__setattr__(sample, field.name, field.name)
        found[f"{kind.__module__}.{kind.__name__}"] = fields, pickle.dumps(sample)
    return found


def _classes() -> set[type]:
    """Return the classes of all modules that the public names need. Earlier releases export few of their results."""
    for name in holdfast.__all__:
        getattr(holdfast, name)
    modules = [module for path, module in sys.modules.items() if path.startswith("holdfast.")]
    kinds = {kind for module in modules for kind in vars(module).values() if isinstance(kind, type)}
    return {kind for kind in kinds if kind.__module__.startswith("holdfast.")}


def shape(thing: Any) -> Any:
    """Return all that an object consists of as plain data. Raises `AttributeError` if it lacks a field."""
    kind = type(thing)
    if isinstance(thing, functools.partial):
        return shape([thing.func, thing.args, thing.keywords])
    if isinstance(thing, type) or inspect.isroutine(thing):
        return f"{thing.__module__}.{thing.__qualname__}"
    if isinstance(thing, Mapping):
        return {key: shape(value) for key, value in thing.items()}
    if kind in (list, tuple):
        return [shape(one) for one in thing]
    if not kind.__module__.startswith("holdfast.") or isinstance(thing, str | int):
        return thing
    if dataclasses.is_dataclass(thing):
        parts = {one.name: getattr(thing, one.name) for one in dataclasses.fields(thing) if "local" not in one.metadata}
    elif isinstance(thing, tuple):
        parts = thing._asdict()  # type: ignore[attr-defined]
    elif isinstance(thing, Exception):
        parts = {"args": thing.args, **vars(thing)}
    else:
        parts = thing.__reduce_ex__(4)[1:3]
        if parts[0] and isinstance(parts[0][0], bytes):  # a client or a store, which is pickled as a function
            parts = pickle.loads(parts[0][0])
    return {shape(kind): shape(parts)}


def differences(theirs: Mapping[str, bytes]) -> dict[str, str]:
    """Return what is wrong with each pickle that does not give the object that its expression gives here."""
    found = {}
    for expression, data in theirs.items():
        expected = shape(make(expression))
        try:
            if (loaded := shape(pickle.loads(data))) != expected:
                found[expression] = f"gives {loaded}, not {expected}"
        except Exception as error:
            found[expression] = f"raises {error!r}"
    return found


if __name__ == "__main__":
    expressions, names, theirs = pickle.load(sys.stdin.buffer)
    answer = holdfast.__file__, pickles(expressions), samples(names), differences(theirs)
    pickle.dump(answer, sys.stdout.buffer)
