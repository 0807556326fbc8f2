"""Each Lua file can be read alone: it names its keys and arguments, and shares only functions with other files."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import tree_sitter
import tree_sitter_lua

from holdfast._util.lua_files import NAME
from tests.support import ROOT

PACKAGE = ROOT / "src" / "holdfast"
FOLDERS = sorted({path.parent.relative_to(PACKAGE).as_posix() for path in PACKAGE.rglob("*.lua")})

OF_REDIS = {"ARGV", "KEYS", "bit", "cjson", "cmsgpack", "redis", "struct"}
OF_LUA = {"assert", "error", "ipairs", "math", "next", "pairs", "pcall", "select", "string", "table"}
BUILT_IN = OF_REDIS | OF_LUA | {"tonumber", "tostring", "type", "unpack"}

PARSER = tree_sitter.Parser(tree_sitter.Language(tree_sitter_lua.language()))
SCOPES = ("block", "for_statement", "function_declaration", "function_definition", "repeat_statement")


def text(node: tree_sitter.Node) -> str:
    return (node.text or b"").decode()


def faults(node: tree_sitter.Node, known: set[str], *, declares: bool = False) -> Iterator[str]:
    """Yield the bare positions and the undeclared names below ``node``. Add what it declares to ``known``."""
    children = node.named_children
    if node.type == "identifier":
        if declares:
            known.add(text(node))
        elif text(node) not in known:
            yield text(node)
    elif node.type == "bracket_index_expression" and re.fullmatch(r"(KEYS|ARGV)\[.*\b\d+\]", text(node)):
        # In a loop over pairs, `ARGV[index + 1]` is plain enough.
        if not re.fullmatch(r"\w+\[\w+ \+ 1\]", text(node)):
            yield text(node)
    elif node.type in ("dot_index_expression", "method_index_expression"):
        children = [] if NAME.fullmatch(text(node)) else children[:1]
    elif node.type == "field" and not text(node).startswith("["):
        children = children[-1:]
    elif node.type == "for_numeric_clause" or (node.type == "function_declaration" and text(node).startswith("local")):
        known.add(text(children[0]))
    elif node.type in ("assignment_statement", "for_generic_clause"):
        children = children[::-1]  # the values cannot see the variables that they are assigned to

    if node.type in ("variable_declaration", "for_generic_clause", "parameters"):
        declares = True
    elif node.type == "expression_list":
        declares = False
    # The condition after `until` sees the variables of the loop's block.
    is_repeated = node.type == "block" and node.parent is not None and node.parent.type == "repeat_statement"
    if node.type in SCOPES and not is_repeated:
        known = set(known)
    for child in children:
        yield from faults(child, known, declares=declares)


def faults_in(code: str, shared: set[str]) -> list[str]:
    root = PARSER.parse(code.encode()).root_node
    assert not root.has_error, code
    return sorted(set(faults(root, BUILT_IN | shared)))


def shared_functions(folder: Path) -> set[str]:
    """Return the functions of the parts of scripts in ``folder`` and in the folder above it."""
    parts = [*folder.glob("_*.lua"), *folder.parent.glob("_*.lua")]
    return {name for path in parts for name in re.findall(r"(?m)^local function (\w+)", path.read_text("utf-8"))}


@pytest.mark.parametrize("folder", FOLDERS)
def test_no_file_has_a_bare_position_a_global_or_a_variable_of_another_file(folder: str) -> None:
    shared = shared_functions(PACKAGE / folder)
    found = {path.name: faults_in(path.read_text("utf-8"), shared) for path in (PACKAGE / folder).glob("*.lua")}
    assert {name: of_file for name, of_file in found.items() if of_file} == {}


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ("return KEYS[1], ARGV[12]", ["ARGV[12]", "KEYS[1]"]),
        ("for at = 1, 2 do helper(ARGV[at], ARGV[at + 1], ARGV[3 * at - 1]) end", ["ARGV[3 * at - 1]"]),
        ("holder = now", ["holder", "now"]),
        ("function leaks() end", ["leaks"]),
        ("local now = now", ["now"]),
        ("do local id end return id", ["id"]),
        ("local function of(key) return of(key) end return key", ["key"]),
        ("for _, id in ipairs(KEYS) do helper(id) end return _", ["_"]),
        ("local lock = {id = Table.ID, [key] = size} return lock.id:sub(1)", ["key", "size"]),
        ("repeat local done = true until done -- ARGV[1]", []),
    ],
)
def test_the_check_finds_each_kind_of_fault(code: str, expected: list[str]) -> None:
    assert faults_in(code, {"helper"}) == expected
