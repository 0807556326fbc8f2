"""Programs load only the modules that `loaded_modules.toml` records for them, and find the others when they ask."""

import os
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

import pytest

RECORD = tomllib.loads(Path(__file__).with_name("loaded_modules.toml").read_text())

COSTLY = """
    argparse asyncio concurrent ctypes dataclasses datetime decimal difflib email fractions hashlib http inspect json
    logging multiprocessing pathlib pickle platform random secrets shutil socket sqlite3 ssl statistics subprocess
    tempfile typing urllib uuid zipfile zoneinfo
"""
"""The modules of the standard library that take a millisecond or more. All other libraries count as costly too."""

# Of other modules, only those count that holdfast itself asks for. What these load differs between their versions.
WATCH = """
import atexit, builtins, importlib, sys
asked = set()
def watched(load):
    def watch(name, *args, **options):
        is_relative = name.startswith(".") or any(args[3:])
        if sys._getframe(1).f_globals.get("__name__", "").startswith("holdfast") and not is_relative:
            asked.add(name if name.startswith("rich.") else name.partition(".")[0])
        return load(name, *args, **options)
    return watch
builtins.__import__, importlib.import_module = watched(builtins.__import__), watched(importlib.import_module)
atexit.register(lambda: print(*asked, *(name for name in sys.modules if name.startswith("holdfast."))))
"""
BLOCKING = """
import holdfast
with holdfast.connect(sys.argv[1]) as hf, hf.lock("x"):
    pass
"""
ASYNCIO = """
import asyncio, holdfast
async def main():
    async with holdfast.aio.connect(sys.argv[1]) as hf, hf.lock("x"):
        pass
asyncio.run(main())
"""
RUN = """
import gc
from holdfast._commands.cli import main
sys.argv[1:] = ["run", "x", "--engine", sys.argv[1], "--", "true"]
try:
    main()
finally:
    assert gc.isenabled()
"""


def printed(program: str, *arguments: str) -> list[str]:
    ran = subprocess.run([sys.executable, "-c", program, *arguments], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.split()


@pytest.mark.skipif(sys.platform != "linux", reason="the record is that of Linux")
@pytest.mark.parametrize(
    ("program", "parts"),
    [
        pytest.param("import holdfast", "import", id="import"),
        pytest.param(BLOCKING, "import lock blocking sqlite", id="blocking-sqlite"),
        pytest.param(ASYNCIO, "import lock asyncio sqlite asyncio-sqlite", id="asyncio-sqlite"),
        pytest.param(BLOCKING, "import lock blocking redis", id="blocking-redis"),
        pytest.param(ASYNCIO, "import lock asyncio redis asyncio-redis", id="asyncio-redis"),
        pytest.param(RUN, "import lock blocking sqlite run", id="run"),
    ],
)
def test_a_program_loads_what_is_recorded(program: str, parts: str, request: pytest.FixtureRequest) -> None:
    with tempfile.TemporaryDirectory(dir="/tmp") as short:  # a long path needs more
        url = request.getfixturevalue("redis_url") if "redis" in parts else f"sqlite:///{short}/x.db"
        names = set(printed(WATCH + program, url))
    # Not `hiredis`, which is only tried.
    loaded = names - (sys.stdlib_module_names - set(COSTLY.split())) - {"holdfast", "hiredis"}
    recorded = {
        f"{package}.{name}".removesuffix(".__init__").removeprefix("others.")
        for part in parts.split()
        for package, some in RECORD[part].items()
        for name in some.split()
    }
    if "run" in parts and not hasattr(os, "memfd_create"):  # conda-forge's builds of Python lack it
        recorded.add("tempfile")
    assert not loaded - recorded, "import these where they are used, or add them to the record"
    assert not recorded - loaded, "remove these from the record, so that the gain is kept"


@pytest.mark.parametrize("engine", ["sqlite", "redis"])
def test_no_kind_of_lock_imports_anything(engine: str, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    """Locks work in signal handlers, which may have interrupted an import, and in finalizers at exit."""
    program = """
import sys, holdfast
hf = holdfast.connect(sys.argv[1])
before = set(sys.modules)
with hf.lock("a", max_hold_s=60) as lease, hf.locks(["b", "c"]), hf.semaphore("d", 2), hf.lock("e", sticky=True):
    lease.extend(60)
    assert hf.lock("a").holders() and not hf.lock("a").try_acquire()
    try:
        hf.lock("a").acquire(timeout_s=0.01)
    except holdfast.AcquireTimeout:
        pass
hf.attach(hf.rwlock("f").write().acquire().detach()).release()
hf.close()
print(*set(sys.modules) - before)
"""
    too_long_for_a_socket = f"sqlite:///{tmp_path}/{'x' * 100}.db"
    assert printed(program, request.getfixturevalue("redis_url") if engine == "redis" else too_long_for_a_socket) == []


@pytest.mark.parametrize("api", ["sync", "aio"])
def test_the_types_of_recipes_are_found_before_these_are_loaded(api: str) -> None:
    program = f"""
import typing
import holdfast
from holdfast import {api} as api
for name, method in vars(api.Client).items():
    if callable(method) and not name.startswith("_"):
        kind = typing.get_type_hints(method)["return"]
        if typing.get_origin(kind) is list:
            (item,) = typing.get_args(kind)  # plain data, which both APIs share
            assert item is getattr(holdfast, item.__name__), name
        elif kind is not type(None):
            assert kind is getattr(api, kind.__name__) and kind.__name__ in dir(api), name
            print(kind.__name__)
"""
    assert {"Cell", "Election", "Once", "Partitions", "WorkerId"} <= set(printed(program))
