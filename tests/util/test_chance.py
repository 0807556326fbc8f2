"""holdfast neither draws from the program's random generator nor disturbs it."""

import ast
import subprocess
import sys
from pathlib import Path

import holdfast

ROOT = Path(holdfast.__file__).parent


def uses_of_the_global_generator(source):
    """Return the lines that use the `random` module for more than its classes, or make an unseeded generator.

    An unseeded `Random()` is copied by a fork, after which two processes draw the same numbers.
    """
    nodes = list(ast.walk(ast.parse(source)))
    imported = [one for node in nodes if isinstance(node, ast.Import) for one in node.names]
    names = {one.asname or one.name for one in imported if one.name == "random"}
    found = []
    for node in nodes:
        match node:
            case ast.ImportFrom(module="random", level=0):
                found.append(node.lineno)
            case ast.Attribute(value=ast.Name(id=name), attr=attr) if name in names:
                if attr not in ("Random", "SystemRandom"):
                    found.append(node.lineno)
            case ast.Call(func=ast.Attribute(attr="Random"), args=[]):
                found.append(node.lineno)
    return sorted(found)


def test_the_check_finds_each_way_to_the_global_generator():
    source = "import random as r\nfrom random import choice\nr.seed(1)\nr.Random()\nr.Random(5)\nr.SystemRandom()"
    assert uses_of_the_global_generator(source) == [2, 3, 4]


def test_no_module_uses_the_global_generator():
    sources = {str(file): file.read_text() for file in ROOT.rglob("*.py")}
    found = {file: uses_of_the_global_generator(text) for file, text in sources.items() if "random" in text}
    assert {file: lines for file, lines in found.items() if lines} == {}


PROGRAM = """
import random, sys
import holdfast

before = random.getstate()
with holdfast.connect(sys.argv[1]) as hf, hf.lock("x"):
    pass
print(random.getstate() == before)
"""


def test_locks_leave_the_programs_sequence_as_it_was(tmp_path):
    # In this process, other tests' threads may draw at any time, as pymongo's monitor does for each heartbeat.
    command = [sys.executable, "-c", PROGRAM, f"sqlite:///{tmp_path}/locks.db"]
    assert subprocess.check_output(command, text=True) == "True\n"
