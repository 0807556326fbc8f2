"""The clients, connections and cursors that a monitoring tool has wrapped serve holdfast as the plain ones do."""

import subprocess
from pathlib import Path

import pytest

from tests.traced.agent import Agent
from tests.traced.monitors import MONITORS, environment, python_under

PROGRAM = Path(__file__).with_name("uses_own_clients.py")

LOCKS = ("redis", "redis.asyncio", "a pool", "an asyncio pool", "psycopg.connect", "pymysql")
FENCES = ("redis", "sqlite3", "psycopg", "asyncio's psycopg", "pymysql")


@pytest.mark.timeout(600)
@pytest.mark.parametrize("monitor", MONITORS)
def test_wrapped_clients_lock_and_wrapped_cursors_refuse_a_stale_token(
    monitor: str, redis_url: str, postgres_url: str, mysql_url: str
) -> None:
    with Agent() as agent:
        command = [*python_under(monitor), PROGRAM, redis_url, postgres_url, mysql_url]
        output = subprocess.check_output(command, env=environment(monitor, agent), text=True, timeout=400)
    expected = {f"locks with {name}" for name in LOCKS} | {f"fences with {name}" for name in FENCES}
    assert set(output.splitlines()) == expected
    assert agent.errors() == []
