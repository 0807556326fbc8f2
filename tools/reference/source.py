"""Find definitions in the source of holdfast without importing it, so that no optional package is needed."""

import ast
import functools
import importlib.util
import inspect
import itertools
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

SOURCE = Path(__file__).resolve().parents[2] / "src"
Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(frozen=True)
class Definition:
    """A class, function or variable that was found by parsing holdfast's source."""

    module: Module
    name: str
    node: ast.stmt
    doc: str

    @property
    def is_class(self) -> bool:
        return isinstance(self.node, ast.ClassDef)

    @property
    def is_variable(self) -> bool:
        return isinstance(self.node, ast.Assign | ast.AnnAssign | ast.TypeAlias)

    def decorators(self) -> list[str]:
        """Return the names of the decorators, without their modules and arguments."""
        nodes = self.node.decorator_list if isinstance(self.node, Function | ast.ClassDef) else []
        return [self.module.text(node).partition("(")[0].rpartition(".")[2] for node in nodes]

    def is_call(self) -> bool:
        """Return whether this is a function or a method, and no property."""
        return isinstance(self.node, Function) and not {"property", "cached_property"} & {*self.decorators()}

    def bases(self) -> list[Definition]:
        """Return the base classes that are defined in holdfast."""
        assert isinstance(self.node, ast.ClassDef)
        names = (self.module.text(base).partition("[")[0] for base in self.node.bases)
        return [base for base in map(self.module.find, names) if base and isinstance(base.node, ast.ClassDef)]

    def lineage(self) -> list[Definition]:
        """Return the class that this object describes, followed by its ancestors. A subclass always comes before its
        base classes. Ancestors outside holdfast are left out.
        """
        found = [self, *(one for base in self.bases() for one in base.lineage())]
        return [one for index, one in enumerate(found) if one not in found[index + 1 :]]

    def members(self) -> dict[str, Definition]:
        """Return the methods and attributes of the class that this object describes, by name.

        Inherited members are left out. An attribute that ``__init__`` sets is included if it has a docstring.
        """
        assert isinstance(self.node, ast.ClassDef)
        found = self.module.definitions(self.node.body)
        if (init := found.get("__init__")) and isinstance(init.node, Function):
            attributes = self.module.definitions(init.node.body).items()
            found |= {name: one for name, one in attributes if one.doc and not isinstance(one.node, Function)}
        return found


class Module:
    """The parsed source of a module."""

    def __init__(self, name: str, path: Path) -> None:
        self.name = name
        self.package = name if path.stem == "__init__" else name.rpartition(".")[0]
        self.lines = path.read_bytes().splitlines()
        self.tree = ast.parse(b"\n".join(self.lines))
        self.defined = self.definitions(self.tree.body)

    def text(self, node: ast.expr | ast.arg) -> str:
        """Return the source of ``node`` in one line. `ast.unparse` would differ between versions of Python."""
        lines = self.lines[node.lineno - 1 : node.end_lineno]
        lines[-1] = lines[-1][: node.end_col_offset]
        lines[0] = lines[0][node.col_offset :]
        return re.sub(r"(?<=[(\[]) |,? (?=[)\]])", "", " ".join(line.decode().strip() for line in lines))

    def definitions(self, body: list[ast.stmt]) -> dict[str, Definition]:
        """Return the classes, functions and variables that the statements in ``body`` define, by name.

        If a name is defined several times, as with ``@overload``, the last definition wins.
        """
        found: dict[str, Definition] = {}
        for node, after in itertools.pairwise([*statements(body), None]):
            match node:
                case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef():
                    if not any(self.text(one).endswith(".setter") for one in node.decorator_list):
                        found[node.name] = Definition(self, node.name, node, ast.get_docstring(node) or "")
                case ast.AnnAssign(target=target) | ast.Assign(targets=[target]) | ast.TypeAlias(name=target):
                    name = self.text(target).removeprefix("self.")
                    found[name] = Definition(self, name, node, docstring_in(after))
                case _:
                    pass
        return found

    def find(self, name: str) -> Definition | None:
        """Return the definition that the dotted ``name`` refers to in this module, following imports. Return None if it
        is not defined in holdfast.
        """
        if name in self.defined:
            return self.defined[name]
        first, dot, rest = name.partition(".")
        if first == "holdfast":
            return find(name)
        for node in statements(self.tree.body):
            if isinstance(node, ast.ImportFrom):
                origin = importlib.util.resolve_name("." * node.level + (node.module or ""), self.package)
                for alias in node.names:
                    if (alias.asname or alias.name) == first:
                        return find(f"{origin}.{alias.name}{dot}{rest}")
        return None


def statements(body: list[ast.stmt]) -> Iterator[ast.stmt]:
    """Yield the statements in ``body``, but replace each ``if`` statement with the statements inside it.
    ``else`` branches are ignored.

    This uncovers the imports and definitions under ``if TYPE_CHECKING:``.
    """
    for node in body:
        yield from statements(node.body) if isinstance(node, ast.If) else [node]


def docstring_in(node: ast.stmt | None) -> str:
    """Return the text of the statement ``node`` if it is a bare string literal, and "" otherwise. Such a string below a
    variable is that variable's docstring.
    """
    match node:
        case ast.Expr(value=ast.Constant(value=str(text))):
            return inspect.cleandoc(text)
        case _:
            return ""


@functools.cache
def module(name: str) -> Module | None:
    """Return the module of holdfast with this name, or None if there is none."""
    path = SOURCE.joinpath(*name.split("."))
    files = (file for file in (path / "__init__.py", path.with_suffix(".py")) if file.exists())
    return next((Module(name, file) for file in files), None)


def find(path: str) -> Definition | None:
    """Return the definition that can be imported as ``path``, or None if it is not defined in holdfast."""
    parent, _, name = path.rpartition(".")
    home = module(parent)
    is_module = home and name not in home.defined and module(path)
    return home.find(name) if home and not is_module else None
