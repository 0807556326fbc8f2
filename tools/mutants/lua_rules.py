"""The mutants of the Lua scripts."""

from collections.abc import Iterator

import tree_sitter
import tree_sitter_lua

from .mutant import LOOSENED, NEIGHBOUR, NO_CONDITION, NO_STATEMENT, OPPOSITE, TURNED, WRONG_VALUE, Change, kind_of

_TURNED = {**OPPOSITE, "==": "~=", "~=": "=="}
_PARSER = tree_sitter.Parser(tree_sitter.Language(tree_sitter_lua.language()))


def changes(data: bytes) -> Iterator[Change]:
    """Yield all faults that the rules plant in a file."""
    nodes = list(_walk(_PARSER.parse(data).root_node))
    local_changes = [change for node in nodes for change in _of(node)]
    for rule, node, text in (*local_changes, *_confusions(nodes)):
        yield Change(rule, node.start_byte, node.end_byte, text)


def _walk(node: tree_sitter.Node) -> Iterator[tree_sitter.Node]:
    yield node
    for child in node.children:
        yield from _walk(child)


def _of(node: tree_sitter.Node) -> Iterator[tuple[str, tree_sitter.Node, str]]:
    if node.type == "binary_expression":
        left, operator, right = (child for child in node.children if child.type != "comment")
        if operator.type in _TURNED:
            yield TURNED, operator, _TURNED[operator.type]
        if operator.type in NEIGHBOUR:
            yield LOOSENED, operator, NEIGHBOUR[operator.type]
        if operator.type in ("and", "or"):
            for operand in (left, right):
                if operand.type != "binary_expression" or operand.children[1].type != operator.type:
                    yield NO_CONDITION, operand, "true" if operator.type == "and" else "false"
        if operator.type in ("+", "-") and any(kind_of(_text(part)) for part in _walk(node)):
            yield WRONG_VALUE, operator, "-" if operator.type == "+" else "+"
    elif condition := node.child_by_field_name("condition"):
        if node.type in ("if_statement", "elseif_statement"):
            yield NO_CONDITION, condition, "false"
    elif node.type == "dot_index_expression" and _text(node) in ("math.min", "math.max"):
        yield WRONG_VALUE, node, "math.min" if _text(node) == "math.max" else "math.max"
    elif node.type in ("function_call", "assignment_statement") and node.parent.type in ("block", "chunk"):
        yield NO_STATEMENT, node, "do end"


def _confusions(nodes: list[tree_sitter.Node]) -> Iterator[tuple[str, tree_sitter.Node, str]]:
    """Replace a time or token by the latest other one of its kind, if that is at most ten lines above."""
    known: list[tree_sitter.Node] = []
    for node in nodes:
        if kind := _kind(node):
            others = (one for one in reversed(known) if _kind(one) == kind and _text(one) != _text(node))
            other = next(others, None)
            is_read = node.parent.type in ("binary_expression", "arguments", "expression_list")
            if other and is_read and node.start_point.row - other.start_point.row <= 10:
                yield WRONG_VALUE, node, _text(other)
            known.append(node)


def _kind(node: tree_sitter.Node) -> str | None:
    """Return the kind of a variable, or of a whole ``table.field``. A field's name alone would only raise an error."""
    if node.type == "dot_index_expression":
        return kind_of(_text(node).rpartition(".")[2])
    if node.type != "identifier" or node.parent is None or node.parent.type == "dot_index_expression":
        return None
    names_field = node.parent.type == "field" and node == node.parent.child_by_field_name("name")
    return None if names_field else kind_of(_text(node))


def _text(node: tree_sitter.Node) -> str:
    return (node.text or b"").decode()
