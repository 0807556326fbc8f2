"""Gives the functions of an imported module the code of a changed source, so that a trial needs no new imports."""

from collections import defaultdict
from collections.abc import Iterable
from types import CodeType, FunctionType


def can_swap(imported: bytes, changed: bytes) -> bool:
    """Return whether the two sources have the same functions, with the same closures."""

    def shape(source: bytes) -> dict[str, list[tuple[str, ...]]]:
        named = _codes(source, "").items()
        # What is nested in a function comes with that function's code.
        return {name: [code.co_freevars for code in codes] for name, codes in named if "<" not in name}

    return shape(imported) == shape(changed)


def swap(functions: Iterable[FunctionType], file: str, imported: bytes, changed: bytes) -> None:
    """Replace the code of ``functions``, which were made from the source ``imported`` of ``file``."""
    old, new = _codes(imported, file), _codes(changed, file)
    for function in functions:
        name = function.__code__.co_qualname
        # A closure from the import that has no exact match keeps its code. That can only let a mutant survive.
        if function.__code__ in old[name] and len(old[name]) == len(new[name]):
            code = new[name][old[name].index(function.__code__)]
            if code.co_freevars == function.__code__.co_freevars:
                function.__code__ = code


def _codes(source: bytes, file: str) -> defaultdict[str, list[CodeType]]:
    found: defaultdict[str, list[CodeType]] = defaultdict(list)
    codes = [compile(source, file, "exec", dont_inherit=True)]
    for code in codes:
        found[code.co_qualname].append(code)
        codes += (constant for constant in code.co_consts if isinstance(constant, CodeType))
    return found
