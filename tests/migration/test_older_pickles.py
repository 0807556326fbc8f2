"""Objects that an older release pickled, for example into a cache or a task queue, can still be loaded."""

from __future__ import annotations

import pickle
import subprocess
import sys
from typing import Any

import pytest

from tests.support import ROOT

OLDER = ROOT / "tests" / "releases" / "first.zip"

IMPORTS = """
import holdfast, holdfast.contract
from holdfast.core import assignment, chronicle
from holdfast.store import admin, operations
"""
OBJECTS = [
    "holdfast.Queue()",
    "holdfast.Spin()",
    "holdfast.Poll(0.5)",
    "holdfast.Backoff(0.1, 2.0)",
    "holdfast.Adaptive(0.01, 3)",
    "holdfast.Node(2.0, 'east')",
    "holdfast.Server('redis://127.0.0.1', 2.0, 'east')",
    "holdfast.Change('key', b'value')",
    "holdfast.contract.Capabilities('redis', 'fleet', *[True] * 7, 'a counter', 0.1, 1000, tied=True)",
    "holdfast.ShardedStore",
    "holdfast.aio.ShardedStore",
    "holdfast.StaleToken",
    "admin.NodeStatus('a', 'redis://127.0.0.1', 1.0, None, 'serving')",
    "operations.Version(1, 2, 3)",
    "chronicle.Change('a leads', 'b resigned', 'a', (chronicle.Step('resigned', 1.0),))",
    "assignment.Assignment((0, 0), (assignment.Worker('a', 'a.1'),), 7)",
]


def made_now(expression: str) -> Any:
    names: dict[str, Any] = {}
    exec(IMPORTS, names)
    return eval(expression, names)


@pytest.fixture(scope="module")
def pickles() -> dict[str, bytes]:
    """Return the pickle that the older release makes of each expression."""
    program = f"""{IMPORTS}
import pickle, sys
assert holdfast.__file__.startswith({str(OLDER)!r})
pickle.dump({{text: pickle.dumps(eval(text)) for text in {OBJECTS!r}}}, sys.stdout.buffer)
"""
    ran = subprocess.run(
        [sys.executable, "-c", program], env={"PYTHONPATH": str(OLDER)}, stdout=subprocess.PIPE, check=True
    )
    return pickle.loads(ran.stdout)


@pytest.mark.parametrize("expression", OBJECTS)
def test_a_pickle_of_the_older_release_gives_an_equal_object(expression: str, pickles: dict[str, bytes]) -> None:
    loaded = pickle.loads(pickles[expression])
    assert loaded == made_now(expression)
    assert pickle.loads(pickle.dumps(loaded)) == loaded
