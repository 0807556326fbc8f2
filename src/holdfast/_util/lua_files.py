"""Reads the Lua scripts, which are in the folder ``lua`` beside the module that declares them.

A line ``--#include NAME`` stands for the code of that file. NAME is a path below the same folder ``lua``. The names of
files that are only a part of scripts begin with an underscore.

A name such as ``Field.HOLDER`` stands for that constant of the Python class ``Field``, which is a *table of names*. The
constant is written into the script when that is read, so a name costs the server nothing.

Redis knows a script by the hash of its text. Comments on lines of their own are not sent, so they may change freely.
Any other change, even of an empty line, makes a new script.
"""

import functools
import pkgutil
import re

INCLUDE = "--#include "

NAME = re.compile(r"\b([A-Z][A-Za-z]*)\.([A-Z][A-Z0-9_]*)\b")


class LuaKey(int):
    """The position of one of a script's keys, counted from 1. In the script, its name stands for the key."""


class LuaArgument(int):
    """The position of one of a script's arguments, counted from 1. In the script, its name stands for the argument."""


def read_lua(module: str, name: str, *tables: type) -> str:
    """Return the code of the file ``name``, for the module with the name ``module``, with the constants of ``tables``.

    Call this while the module is imported. Locks also work in signal handlers and finalizers, which must read no files.
    """
    by_name = {table.__name__: table for table in tables}
    code = _code(module.rpartition(".")[0], name)
    return NAME.sub(lambda found: _literal(getattr(by_name[found[1]], found[2])), code)


def _literal(value: str | bytes | int) -> str:
    if isinstance(value, LuaKey):
        return f"KEYS[{value:d}]"
    if isinstance(value, LuaArgument):
        return f"ARGV[{value:d}]"
    if isinstance(value, int):
        return f"{value:d}"
    data = value.encode() if isinstance(value, str) else value
    return "'{}'".format(re.sub(rb"[^ -~]|['\\]", lambda found: b"\\%03d" % found[0][0], data).decode())


@functools.cache
def _code(package: str, name: str) -> str:
    """Return a file with its includes, and without its lines of comments and the empty lines at its ends."""
    # This also reads from a zip file and from a frozen program, and is much quicker to import than importlib.resources.
    data = pkgutil.get_data(package, f"lua/{name}")
    if data is None:
        raise ImportError(f"the loader of {package} cannot read its file lua/{name}")
    lines: list[str] = []
    for line in data.decode().splitlines():  # a checkout on Windows may have other line ends
        if line.lstrip().startswith(INCLUDE):
            lines.append(_code(package, line.lstrip().removeprefix(INCLUDE)))
        elif not line.lstrip().startswith("--"):
            lines.append(line)
    return "\n".join(lines).strip()
