"""Find the classes of holdfast that a definition hands to its user."""

import ast
from collections.abc import Collection, Iterator

from .members import public_members
from .source import Definition, Function, Module


def received(one: Definition, only: Collection[str] | None = None) -> Iterator[Definition]:
    """Yield the classes in the results, attributes and callbacks of ``one``, or of its members named in ``only``."""
    match one.node:
        case ast.ClassDef():
            for name, member in public_members(one).items():
                if only is None or name in only:
                    yield from received(member)
        case ast.AnnAssign(annotation=annotation):
            yield from _classes(one.module, annotation)
        case node if isinstance(node, Function):
            if node.returns:
                yield from _classes(one.module, node.returns)
            for parameter in (*node.args.args, *node.args.kwonlyargs):
                if parameter.annotation and "Callable[" in one.module.text(parameter.annotation):
                    yield from _classes(one.module, parameter.annotation)
        case _:
            pass


def _classes(module: Module, annotation: ast.expr) -> Iterator[Definition]:
    for node in ast.walk(annotation):
        found = module.find(module.text(node)) if isinstance(node, ast.Name | ast.Attribute) else None
        if found and isinstance(found.node, ast.ClassDef):
            yield found
        elif found and isinstance(alias := getattr(found.node, "value", None), ast.Subscript | ast.BinOp | ast.Name):
            yield from _classes(found.module, alias)
