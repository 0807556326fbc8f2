"""Write signatures as a caller needs them: with the values of defaults, and without private names of types."""

import ast
import re
from collections.abc import Iterator

from .catalog import Catalog, Entry
from .source import Definition, Function, Module

WIDTH = 100
LITERAL_OR_NAME = re.compile(r"Literal\[.*?\]|[A-Za-z_][\w.]*")

POSITIONAL_IN_C = ("locate", "locate_slots", "hash_key")
"""Functions of placement's kernel whose version in C takes no keywords, although that in Python does."""


class Signature:
    """The signature of an entry, or of its member ``described``."""

    def __init__(self, catalog: Catalog, entry: Entry, described: Definition) -> None:
        self._catalog = catalog
        self._entry = entry
        self.types: dict[str, str] = {}
        """The public paths of the types that the signature names."""
        self._head = described.name
        self._parameters: list[str] | None = None
        self._tail = ""
        self._read(described)

    def line(self) -> str:
        parameters = "" if self._parameters is None else f"({', '.join(self._parameters)})"
        return f"{self._head}{parameters}{self._tail}"

    def block(self) -> str:
        """Return a block of code. A long signature has a line for each parameter."""
        text = self.line()
        if len(text) > WIDTH and self._parameters:
            lines = "".join(f"    {parameter},\n" for parameter in self._parameters)
            text = f"{self._head}(\n{lines}){self._tail}"
        return f"```pyi\n{text}\n```"

    def _read(self, described: Definition) -> None:
        node = described.node
        module = described.module
        if isinstance(node, ast.ClassDef):
            self._head = f"class {self._entry.name}"
            self._parameters = self._constructor_parameters(described) if self._entry.is_constructed else None
        elif isinstance(node, Function):
            result = self._type(module, node.returns) if node.returns else "Any"
            self._tail = f": {result}"
            if described.is_call():
                marks = [name for name in described.decorators() if name.endswith("method")]
                keyword = "async def" if isinstance(node, ast.AsyncFunctionDef) else "def"
                self._head = "".join(f"@{mark}\n" for mark in marks) + f"{keyword} {described.name}"
                self._parameters = list(self._function_parameters(described))
                self._tail = f" -> {result}"
        elif isinstance(node, ast.AnnAssign):
            self._tail = f": {self._type(module, node.annotation)}"
            if isinstance(node.value, ast.Constant) and isinstance(node.target, ast.Name):
                self._tail += f" = {module.text(node.value)}"
        elif alias := _aliased(described):
            self._tail = f" = {self._type(module, alias)}"

    def _constructor_parameters(self, kind: Definition) -> list[str] | None:
        if method := constructor(kind):
            return list(self._function_parameters(method))
        fields: dict[str, str] = {}
        for ancestor in filter(_has_fields, reversed(kind.lineage())):
            for name, member in ancestor.members().items():
                node = member.node
                if isinstance(node, ast.AnnAssign) and "ClassVar" not in member.module.text(node.annotation):
                    fields[name] = self._parameter(member.module, name, node.annotation, node.value)
        return list(fields.values()) if _has_fields(kind) or fields else None

    def _function_parameters(self, function: Definition) -> Iterator[str]:
        assert isinstance(function.node, Function)
        module = function.module
        given = function.node.args
        positional = [*given.posonlyargs, *given.args]
        is_in_c = module.name == "holdfast.placement._kernel" and function.name in POSITIONAL_IN_C
        only_positional = positional if is_in_c else given.posonlyargs
        defaults = [None] * (len(positional) - len(given.defaults)) + given.defaults
        for parameter, default in zip(positional, defaults, strict=True):
            if parameter.arg not in ("self", "cls"):
                yield self._parameter(module, parameter.arg, parameter.annotation, default)
                if parameter in only_positional[-1:]:
                    yield "/"
        if given.vararg and not _is_refused(given.vararg):
            yield self._parameter(module, f"*{given.vararg.arg}", given.vararg.annotation, None)
        elif given.kwonlyargs:
            yield "*"
        for parameter, default in zip(given.kwonlyargs, given.kw_defaults, strict=True):
            yield self._parameter(module, parameter.arg, parameter.annotation, default)
        if given.kwarg and not _is_refused(given.kwarg):
            yield self._parameter(module, f"**{given.kwarg.arg}", given.kwarg.annotation, None)

    def _parameter(self, module: Module, name: str, annotation: ast.expr | None, default: ast.expr | None) -> str:
        text = f"{name}: {self._type(module, annotation)}" if annotation else name
        return f"{text} = {self._value(module, default)}" if default else text

    def _type(self, module: Module, annotation: ast.expr) -> str:
        return LITERAL_OR_NAME.sub(lambda name: self._type_name(module, name[0]), module.text(annotation))

    def _type_name(self, module: Module, name: str) -> str:
        found = None if name.startswith("Literal[") else module.find(name)
        if found is None:
            return name.lstrip("_")
        if entry := self._catalog.entry_of(found, self._entry):
            shown = f"aio.{found.name}" if entry.is_aio and not self._entry.twin else found.name
            self.types[shown] = entry.path
            return shown
        alias = _aliased(found)
        return self._type(found.module, alias) if alias else found.name.lstrip("_")

    def _value(self, module: Module, default: ast.expr) -> str:
        """Return a default, with the value in place of a constant's name. A private object is shown as ``...``."""
        text = module.text(default)
        if not isinstance(default, ast.Name | ast.Attribute):
            return "..." if isinstance(default, ast.Call) else text
        found = module.find(text) or self._entry.members.get(text)
        if found and (value := _assigned(found)):
            return self._value(found.module, value)
        owner, _, field = text.rpartition(".")
        record = module.find(owner) if owner else None
        if record and isinstance(call := _assigned(record), ast.Call):
            return self._field_value(record.module, call, field)
        return "..." if found or text.startswith("_") else text

    def _field_value(self, module: Module, call: ast.Call, field: str) -> str:
        """Return the value that a call of a dataclass gives to one field."""
        for keyword in call.keywords:
            if keyword.arg == field:
                return self._value(module, keyword.value)
        kind = module.find(module.text(call.func))
        if kind and kind.is_class and (default := _assigned(kind.members()[field])):
            return self._value(kind.module, default)
        return "..."


def constructor(kind: Definition) -> Definition | None:
    """Return the method that takes the arguments of a class, if the source has one."""
    methods = (ancestor.members().get(name) for ancestor in kind.lineage() for name in ("__init__", "__new__"))
    return next(filter(None, methods), None)


def _has_fields(kind: Definition) -> bool:
    assert isinstance(kind.node, ast.ClassDef)
    return "dataclass" in kind.decorators() or "NamedTuple" in map(kind.module.text, kind.node.bases)


def _is_refused(parameter: ast.arg) -> bool:
    """Return whether a parameter only catches other libraries' arguments, to refuse them."""
    return isinstance(parameter.annotation, ast.Name) and parameter.annotation.id == "Never"


def _assigned(variable: Definition) -> ast.expr | None:
    return variable.node.value if isinstance(variable.node, ast.Assign | ast.AnnAssign) else None


def _aliased(variable: Definition) -> ast.expr | None:
    """Return the type for which a variable is another name, or None if it is no such alias."""
    if isinstance(variable.node, ast.TypeAlias):
        return None if variable.node.type_params else variable.node.value  # a generic alias is shown by its name
    value = _assigned(variable)
    is_type = variable.name.lstrip("_")[0].isupper() and isinstance(value, ast.Subscript | ast.BinOp | ast.Name)
    return value if is_type else None
