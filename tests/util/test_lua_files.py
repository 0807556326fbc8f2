"""The Lua scripts are read from their files wherever the package can be imported."""

import os
import pkgutil
import subprocess
import sys
import uuid
import zipfile
from pathlib import Path

import pytest

from holdfast._util.lua_files import LuaArgument, LuaKey, read_lua
from holdfast.engines.redis.lock_scripts import ENTER_LOCK
from holdfast.model import State
from tests.support import ROOT

SOURCE = ROOT / "src"

PROGRAM = "from holdfast.engines.redis import lock_scripts as s; print(s.__file__); print(s.ENTER_LOCK.sha.decode())"


def read(value: object, **files: str) -> str:
    """Read the file ``main`` of a new package, where ``Table.NAME`` has the given value."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pkgutil, "get_data", lambda _, path: files[path.removeprefix("lua/")].encode())
        return read_lua(f"{uuid.uuid4()}.scripts", "main", type("Table", (), {"NAME": value}))


@pytest.mark.parametrize(
    ("value", "literal"),
    [
        (LuaKey(2), "KEYS[2]"),
        (LuaArgument(11), "ARGV[11]"),
        (3_600_000_000, "3600000000"),
        (State.WAITING, "2"),
        ("", "''"),
        ("Table.NAME", "'Table.NAME'"),
        ("'\\\n1", r"'\039\092\0101'"),
        ("é", r"'\195\169'"),
        (b"\0\xff", r"'\000\255'"),
    ],
)
def test_a_name_becomes_a_literal_of_its_constant(value: object, literal: str) -> None:
    assert read(value, main="return Table.NAME") == f"return {literal}"


def test_names_are_replaced_in_included_files_but_not_in_comments_or_tables_of_lua() -> None:
    main = "-- Other.NAME\ndo\n  --#include part\nend"
    assert read(7, main=main, part="f(redis.LOG_DEBUG, Table.NAME)\n") == "do\nf(redis.LOG_DEBUG, 7)\nend"


@pytest.mark.parametrize("name", ["Other.NAME", "Table.NAMES"])
def test_an_unknown_name_fails_when_the_script_is_read(name: str) -> None:
    with pytest.raises((KeyError, AttributeError), match=r"Other|NAMES"):
        read(7, main=f"return {name}")


def test_a_zipped_package_with_line_ends_of_windows_has_the_same_scripts(tmp_path: Path) -> None:
    archive = tmp_path / "holdfast.zip"
    with zipfile.ZipFile(archive, "w") as zipped:
        for path in (SOURCE / "holdfast").rglob("*.py"):
            zipped.write(path, path.relative_to(SOURCE))
        for path in SOURCE.rglob("*.lua"):
            zipped.writestr(path.relative_to(SOURCE).as_posix(), path.read_text("utf-8").replace("\n", "\r\n"))
    environment = {**os.environ, "PYTHONPATH": str(archive)}
    ran = subprocess.run([sys.executable, "-c", PROGRAM], env=environment, capture_output=True, text=True, check=True)
    file, sha = ran.stdout.splitlines()
    assert file.startswith(str(archive))
    assert sha == ENTER_LOCK.sha.decode()


def test_every_lua_file_is_part_of_a_script() -> None:
    folders = list(SOURCE.rglob("lua"))
    assert folders
    for folder in folders:
        files = list(folder.rglob("*.lua"))
        users = "".join(path.read_text("utf-8") for path in [*folder.parent.glob("*.py"), *files])
        names = [path.relative_to(folder).as_posix() for path in files]
        assert [name for name in names if f'"{name}"' not in users and f"#include {name}\n" not in users] == []
