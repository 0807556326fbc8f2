"""Only `holdfast._insides` reads frames and bytecode, and its docstring lists every device."""

import ast
import re
from pathlib import Path

import pytest

from holdfast import _insides
from tests.package.test_private_names import REMAINING, SOURCE, USES

HOME = SOURCE / "_insides"

HEAP = "get_objects|get_referrers|get_referents|getrefcount"
# Not `tb_next`, which tells only how long a traceback is.
INTERPRETER = """
    f_(back|builtins|code|globals|lasti|lineno|locals|trace) | tb_(frame|lasti) | (co|gi|cr|ag)_[a-z]+ | __code__
    | _getframe | _current_frames | currentframe | get(inner|outer)frames | walk_(tb|stack) | (extract|get)_stack
    | inspect.stack | settrace | setprofile | dis | opcode | pythonapi | PyDLL | multiprocessing.util
"""


def names_like(pattern: str, code: str) -> set[str]:
    """Return the attributes, imports and strings in ``code`` that match a verbose pattern."""
    names: set[str] = set()
    for node in ast.walk(ast.parse(code)):
        match node:
            case ast.Attribute(ast.Name(owner), name):
                names |= {name, f"{owner}.{name}"}
            case ast.ImportFrom(str(module), aliases):
                names |= {module, *(f"{module}.{alias.name}" for alias in aliases)}
            case ast.Attribute(_, name) | ast.alias(name) | ast.Constant(str(name)):
                names.add(name)
    return set(filter(re.compile(pattern, re.VERBOSE).fullmatch, names))


def entries() -> dict[Path, str]:
    """Return the text of each entry in the package's docstring, by the device's file."""
    found = re.findall(r"^- `(\S+)` (.*(?:\n  .*)*)", _insides.__doc__ or "", re.MULTILINE)
    return {SOURCE / name if "/" in name else HOME / f"{name}.py": text for name, text in found}


def test_no_other_file_reads_the_interpreters_insides_and_only_one_walks_the_heap() -> None:
    found = {}
    for file in SOURCE.rglob("*.py"):
        forbidden = HEAP if file.parent == HOME else f"{HEAP}|{INTERPRETER}"
        if names := names_like(forbidden, file.read_text("utf-8")):
            found[file.relative_to(SOURCE).as_posix()] = names
    assert found == {"_insides/call_stack.py": {"get_referrers"}}


@pytest.mark.parametrize(
    "code",
    ["a.b.f_back", "getattr(a, 'cr_frame')", "import dis", "from opcode import opmap", "from inspect import stack"],
)
def test_each_way_to_the_interpreters_insides_is_found(code: str) -> None:
    assert names_like(INTERPRETER, code)


def test_the_docstring_lists_each_module_and_each_file_with_private_names() -> None:
    modules = set(HOME.rglob("*.py")) - {HOME / "__init__.py"}
    others = [*REMAINING, *(use.file for use in USES)]
    assert set(entries()) == modules | {SOURCE / file for file in others}


def test_each_device_says_what_it_buys_and_has_a_fallback_stated() -> None:
    assert [file.name for file, text in entries().items() if "Buys: " not in text or "Fallback: " not in text] == []
