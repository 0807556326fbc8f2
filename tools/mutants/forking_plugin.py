"""A pytest plugin that collects the tests once, and then forks for each trial that `Workspace.fork` asks for.

To start pytest and to import the tests costs more than most trials.
"""

import gc
import json
import multiprocessing.util
import os
import socket
from collections import defaultdict
from collections.abc import Generator
from pathlib import Path
from types import FunctionType

import pytest

from . import swapping, trial_plugin
from .workspace import CHANNEL


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> bool | None:
    """Serve trials until the channel is closed. A child returns None, so that pytest runs its tests as usual."""
    functions = _functions_by_file()
    with socket.socket(fileno=int(os.environ.pop(CHANNEL))) as channel, channel.makefile("rw") as lines:
        for line in lines:
            if not (child := os.fork()):
                os.setsid()
                for path, imported in json.loads(line).items():
                    file = session.config.rootpath / path
                    swapping.swap(functions[file.resolve()], str(file), imported.encode(), file.read_bytes())
                trial_plugin.select(session.items)
                return None
            print(child, file=lines, flush=True)
            print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), file=lines, flush=True)
    return True


@pytest.hookimpl(wrapper=True)
def pytest_sessionfinish(session: pytest.Session) -> Generator[None]:
    """Leave once the servers are stopped. A usual exit would take seconds to free all the collected tests."""
    yield
    multiprocessing.util._run_finalizers()  # they stop the servers of the simulator
    os._exit(session.exitstatus)


def _functions_by_file() -> dict[Path, list[FunctionType]]:
    gc.unfreeze()  # the collector lists no frozen objects
    by_name: defaultdict[str, list[FunctionType]] = defaultdict(list)
    for found in gc.get_objects():
        if type(found) is FunctionType:
            by_name[found.__code__.co_filename].append(found)
    gc.freeze()
    return defaultdict(list, {Path(name).resolve(): functions for name, functions in by_name.items()})
