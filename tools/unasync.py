"""Generate holdfast's blocking API from the source of its asyncio API, so that only one of them is maintained by hand.

    python -m tools.unasync            # write the generated files (`make blocking`)
    python -m tools.unasync --check    # fail if one of them is out of date (`make check`)

The source is rewritten by these rules:

- The keyword ``async`` is removed. So are the prefixes ``Async`` and ``async_`` in names:
  `AsyncClientBase` becomes `ClientBase`.
- ``await self.method()`` becomes ``self.method()``, because the method has a blocking version too. The same applies to
  the other variable names listed in `TWINS`.
- Any other ``await x.method()`` becomes ``drive(x.method())``. Such a method is a coroutine that both APIs share, and
  ``drive`` runs it without an event loop.
- ``await function()`` becomes ``function()`` if the function is a parameter, is defined in the same file, or has the
  prefix ``async_``. Any other ``await`` is refused, since the blocking API would return a coroutine.
- A statement is left out if its first line has the comment ``# asyncio only``.
- The text replacements in `PHRASES` are applied. Most of them adjust docstrings.

Code that these rules cannot convert is written by hand for each API. It is in `aio/tasks.py` and `sync/threads.py`, and
in the ``lifetime`` modules of clients and stores.
"""

import ast
import re
import subprocess
import sys
from itertools import accumulate
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).parents[1]
PACKAGE = ROOT / "src" / "holdfast"
FILES = {
    **{
        f"aio/{name}.py": f"sync/{name}.py"
        for name in (
            "batched",
            "both",
            "cell",
            "client",
            "election",
            "group",
            "lease",
            "lock",
            "lock_set",
            "managers",
            "once",
            "parties",
            "partitions",
            "rate_limit",
            "running",
            "watch",
        )
    },
    "store/client/aio.py": "store/client/blocking.py",
}
TWINS = {"self", "lease", "lock", "link"}
"""The names of variables whose objects have both an asyncio and a blocking version. For these, the generated blocking
code just drops the ``await``: ``await lock.acquire()`` becomes ``lock.acquire()``.
"""

PHRASES = {
    r"@tasks\.begins_at_call\(\w+\)\s+": "",  # every blocking method does
    "an ``async with": "a ``with",
    r"\basync (?=def|with|for)": "",
    r"\bAsync(?=[A-Z])|\basync_(?=[a-z])": "",
    "AbstractAsyncContextManager": "AbstractContextManager",
    r"\b__a(?=enter__|exit__)": "__",
    r"\baclose\b": "close",
    r"Awaitable\[((?:[^][]|\[[^][]*\])*)\]": r"\1",
    r"Coroutine\[Any, Any, ([^][]*)\]": r"\1",
    r"\btask(s?)\b": r"thread\1",
    r"self\._running\.get\(asyncio\.get_running_loop\(\)\)": "self._running",
    r"\.\.\.aio\.client\b": "...sync.client",
    r"(holdfast\.)?\baio\.connect\b": "holdfast.connect",
    r"(->|return) aio\.": r"\1 sync.",
    r"(?<=import )aio\b|\baio(?= = )": "sync",
    "asyncio (API|iterators)": r"blocking \1",
    "on_tasks=True": "on_tasks=False",
    "asyncio `Client`": "blocking `Client`",
    r"An\s+asyncio\s+or\s+trio\s+client": "A blocking client",
    "process, event loop and trio run": "process",
    r"Each\s+event\s+loop\s+gets(\s+)its\s+own\s+connections\.": r"They all share\1its connections.",
    r"\s+Each\s+event\s+loop\s+has\s+its\s+own\s+batches\.": "",
    r"\s+Callbacks\s+may\s+be\s+coroutine\s+functions\.": "",
    r"(?s)On asyncio and trio, a loss cancels the leadership's.*?next leader\.": (
        "Only in ``holdfast.aio``, a loss cancels the leadership's block, unless ``cancel_on_lost`` is False."
    ),
    r"(?s)\s+A job that is cancelled in .*?next leader\.\*\*": "",
    r"(?s)\s+With ``holdfast\.aio``, remember that a cancellation.*?no thread running\.": "",
    r"(?s)\s+An async client cannot wait for the commit.*?without closing it\.": "",
    "and the job is cancelled": "which the job has to check",
    r"await (?=cell\[key\])": "",
}


class Untranslatable(Exception):
    """An ``await`` that has no blocking version."""


def translate(source: str) -> str:
    """Return the blocking version of an asyncio module's source, not formatted yet. Raises `Untranslatable`."""
    text = _replace(source, _only_asyncio(source))
    text = _replace(text, _awaits(text))
    for asyncio_phrase, blocking_phrase in PHRASES.items():
        text = re.sub(asyncio_phrase, blocking_phrase, text)
    return text


def _only_asyncio(source: str) -> list[tuple[int, int, str]]:
    """Return the changes to a source text that remove the statements marked with ``# asyncio only``."""
    starts = _line_starts(source)
    lines = source.splitlines()
    ends: dict[int, int] = {}  # one change for each line, which has two statements if a probe of mutants is in it
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.stmt) and "# asyncio only" in lines[node.lineno - 1]:
            decorators = node.decorator_list if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) else []
            ends[min(one.lineno for one in (node, *decorators))] = node.end_lineno or node.lineno
    return [(starts[first - 1], starts[last], "") for first, last in ends.items()]


def _awaits(source: str) -> list[tuple[int, int, str]]:
    """Return the edits that remove each ``await`` from the Python code ``source``, as
    ``(start, end, replacement)`` tuples.

    The ``await`` is simply dropped before a plain function call, or before a method call on a variable named in
    `TWINS`. Any other method call is wrapped in ``drive(…)``, which runs a coroutine without an event loop.
    """
    starts = _line_starts(source)
    lines = source.splitlines()

    def position(line: int, column: int) -> int:
        return starts[line - 1] + len(lines[line - 1].encode()[:column].decode())  # ast counts columns in bytes

    edits: list[tuple[int, int, str]] = []
    tree = ast.parse(source)
    _check_awaits(tree, {node.name for node in tree.body if isinstance(node, ast.AsyncFunctionDef)})
    for node in ast.walk(tree):
        if not isinstance(node, ast.Await):
            continue
        call = node.value
        begin = position(node.lineno, node.col_offset)
        end = position(node.end_lineno or 0, node.end_col_offset or 0)
        # The parentheses of `(await x.f()).y` go too, but not those of a call, as in `g(await x.f())`.
        has_own_parentheses = source[end] == ")" and re.search(r"(^|[^\w\])])\($", source[:begin])
        margin = 1 if has_own_parentheses else 0
        opened, closed = ("", "") if _has_blocking_twin(call) else ("drive(", ")")
        edits.append((begin - margin, position(call.lineno, call.col_offset), opened))
        edits.append((end, end + margin, closed))
    return edits


def _has_blocking_twin(call: ast.expr) -> bool:
    """Return whether the awaited ``call`` is a plain call in the blocking API, and no coroutine that both share."""
    if not (isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute)):
        return True
    receiver = call.func.value
    return isinstance(receiver, ast.Name) and receiver.id in TWINS


def _check_awaits(node: ast.AST, twins: set[str]) -> None:
    """Raise `Untranslatable` for an ``await`` that no rule covers. ``twins`` are functions with blocking versions."""
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        twins = twins | {parameter.arg for parameter in ast.walk(node.args) if isinstance(parameter, ast.arg)}
        twins |= {inner.name for inner in node.body if isinstance(inner, ast.AsyncFunctionDef)}
    if isinstance(node, ast.Await):
        match node.value:
            case ast.Call(func=ast.Name(id=name)) if name in twins or name.startswith("async_"):
                pass
            case ast.Call(func=ast.Attribute(value=owner)) if ast.unparse(owner) not in ("asyncio", "trio"):
                pass
            case _:
                raise Untranslatable(
                    f"`{ast.unparse(node)}` has no blocking version. Call a protocol through its module "
                    "(`await cells.read(…)`), or mark the statement with `# asyncio only`"
                )
    for child in ast.iter_child_nodes(node):
        _check_awaits(child, twins)


def _line_starts(source: str) -> list[int]:
    return [0, *accumulate(map(len, source.splitlines(keepends=True)))]


def _replace(source: str, edits: list[tuple[int, int, str]]) -> str:
    for begin, end, text in sorted(edits, reverse=True):
        source = source[:begin] + text + source[end:]
    return source


def blocking_module(origin: str, source: str) -> str:
    """Return a module that can be imported in place of the blocking version of ``origin``. It is not formatted yet."""
    # Every file gets the import of `drive`. Ruff later removes it from files that do not use it.
    drive = f"from {'.' * len(Path(FILES[origin]).parts)}_runtime.threads import drive"
    text = translate(source)
    first_import = re.search(r"(?m)^(import |from (?!__future__)[\w.]+ import )", text)
    if first_import is None:
        raise Untranslatable("it has no import, before which that of `drive` could stand")
    return f"{text[: first_import.start()]}{drive}\n{text[first_import.start() :]}"


def blocking_files() -> dict[Path, str]:
    """Generate the modules of the blocking (non-async) API from their asyncio versions. Return a dict that maps each
    module's path to its source code.
    """
    with TemporaryDirectory() as folder:
        for origin, target in FILES.items():
            try:
                text = blocking_module(origin, (PACKAGE / origin).read_text(encoding="utf-8"))
            except Untranslatable as refusal:
                sys.exit(f"{origin}: {refusal}")
            head = f"# Generated by tools/unasync.py from {origin}: change that file, then run `make blocking`.\n"
            file = Path(folder, target)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(head + text, encoding="utf-8")
        # F401: unused imports; I001: their order; RET504: variables that are only returned; UP028: loops that
        # only yield
        for command in (("check", "--fix-only", "--unsafe-fixes", "--select", "F401,I001,RET504,UP028"), ("format",)):
            options = ("--quiet", "--no-cache", "--config", str(ROOT / "pyproject.toml"))
            subprocess.run([sys.executable, "-m", "ruff", *command, *options, folder], check=True)
        return {PACKAGE / target: Path(folder, target).read_text(encoding="utf-8") for target in FILES.values()}


def main() -> None:
    """Regenerate the source files of the blocking (non-async) API from their asyncio versions.

    With ``--check``, write nothing. If any file is out of date, name it and exit with 1.
    """
    stale = {
        file: text
        for file, text in blocking_files().items()
        if not file.exists() or file.read_text(encoding="utf-8") != text
    }
    names = ", ".join(str(file.relative_to(ROOT)) for file in stale)
    if "--check" in sys.argv and stale:
        sys.exit(f"out of date: {names}; run `make blocking`")
    for file, text in stale.items():
        file.write_text(text, encoding="utf-8")
        print(f"wrote {file.relative_to(ROOT)}")


if __name__ == "__main__":
    main()
