"""Import every module of holdfast, and print each annotation or type alias that cannot be evaluated."""

import importlib
import inspect
from annotationlib import get_annotations
from functools import cached_property
from pathlib import Path
from typing import TypeAliasType

import django
from django.conf import settings

import holdfast


def module_names():
    source = Path(holdfast.__file__).parents[1]
    for file in sorted(source.glob("holdfast/**/*.py")):
        if file.stem.isidentifier() and file.stem != "__main__":
            yield ".".join(file.relative_to(source).with_suffix("").parts).removesuffix(".__init__")


def declared(member):
    """Return the function behind a descriptor, or else the member itself."""
    match member:
        case staticmethod() | classmethod():
            return member.__func__
        case property():
            return member.fget
        case cached_property():
            return member.func
    return member


def definitions(module):
    """Yield a module, its functions, aliases and classes, and the methods of those classes."""
    yield module
    for value in list(vars(module).values()):
        is_definition = inspect.isfunction(value) or type(value) is TypeAliasType or issubclass(type(value), type)
        if is_definition and value.__module__ == module.__name__:
            yield value
            if isinstance(value, type):
                yield from filter(inspect.isfunction, map(declared, vars(value).values()))


def main():
    settings.configure()
    django.setup()
    count = 0
    for name in module_names():
        for definition in definitions(importlib.import_module(name)):
            count += 1
            try:
                _ = definition.__value__ if isinstance(definition, TypeAliasType) else get_annotations(definition)
            except Exception as error:
                print(f"{name}: {definition!r}: {error!r}")
    print(count)


if __name__ == "__main__":
    main()
