"""Type checkers report a check of a token that nobody awaits, and accept the same call with a blocking driver."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import holdfast

PROGRAM = """\
import sqlite3
from typing import Any
from unittest.mock import MagicMock

import aiosqlite
import psycopg
import redis
import redis.asyncio

from holdfast import fence


class Untyped:
    def execute(self, statement, parameters): ...
    def fetchall(self): ...


class Wrapper:
    def __getattr__(self, name: str) -> Any: ...


async def forgetful(lite: aiosqlite.Cursor, postgres: psycopg.AsyncCursor[Any], client: redis.asyncio.Redis) -> None:
    fence.row(lite, "stock", {"id": 1}, 7, mark="?")  # reported
    fence.row(postgres, "stock", {"id": 1}, 7)  # reported
    fence.redis(client, 7, "SET", "stock", 1)  # reported


async def careful(postgres: psycopg.AsyncCursor[Any], client: redis.asyncio.Redis, unknown: Any) -> int:
    await fence.row(postgres, "stock", {"id": 1}, 7)
    await fence.row(unknown, "stock", {"id": 1}, 7)
    return int(await fence.redis(client, 7, "GET", "stock"))


def blocking(lite: sqlite3.Cursor, postgres: psycopg.Cursor[Any], client: redis.Redis, unknown: Any) -> int:
    fence.row(lite, "stock", {"id": 1}, 7, mark="?")
    fence.row(postgres, "stock", {"id": 1}, 7)
    fence.row(unknown, "stock", {"id": 1}, 7)
    fence.row(Untyped(), "stock", {"id": 1}, 7)
    fence.row(Wrapper(), "stock", {"id": 1}, 7)
    fence.row(MagicMock(), "stock", {"id": 1}, 7)
    fence.redis(Wrapper(), 7, "SET", "stock", 1)
    fence.redis(MagicMock(), 7, "SET", "stock", 1)
    fence.redis(unknown, 7, "SET", "stock", 1)
    fence.redis(client, 7, "SET", "stock", 1)
    return int(fence.redis(client, 7, "GET", "stock"))
"""


@pytest.mark.slow
def test_mypy_reports_exactly_the_checks_that_are_not_awaited(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    command = [sys.executable, "-m", "mypy", "--config-file=", "--follow-imports=silent", "program.py"]
    environment = {**os.environ, "MYPYPATH": str(Path(holdfast.__file__).parents[1])}
    printed = subprocess.run(command, cwd=tmp_path, env=environment, check=False, capture_output=True, text=True).stdout
    errors = re.findall(r"^program\.py:(\d+): error: .*\[([\w-]+)\]$", printed, re.MULTILINE)
    marked = [number for number, line in enumerate(PROGRAM.splitlines(), 1) if line.endswith("# reported")]
    assert errors == [(str(number), "unused-coroutine") for number in marked], printed
