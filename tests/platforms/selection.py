"""A pytest plugin that selects the tests for Windows and macOS.

Use it as ``python -m pytest -p tests.platforms.selection``. `selection.toml` lists the tests, those of them that CI
runs under Wine for each push (``--share``), and those that are left out.
"""

import ctypes
import functools
import re
import sys
import tomllib
from collections.abc import Generator
from pathlib import Path

import pytest

from tests.support.engines import DOCUMENT_STORES, ENGINES

LISTS = tomllib.loads(Path(__file__).with_suffix(".toml").read_text(encoding="utf-8"))
STORES_IN_MEMORY = ("async_store", "store", "silent_store", "timeless_store", "watched_store")
OTHER_ENGINES = {*ENGINES, *DOCUMENT_STORES, *STORES_IN_MEMORY, "odd_mysql"} - {"memory", "sqlite", "redis", "postgres"}

WINE_SLEEP_S = 0.25


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--share", action="store_true", help="run only what CI runs under Wine for each push")
    parser.addoption("--rest", action="store_true", help="run only what --share leaves out")


def pytest_configure(config: pytest.Config) -> None:
    if config.args_source is not pytest.Config.ArgsSource.ARGS:
        config.args = [f"tests/{path}" for path in LISTS["share" if config.getoption("share") else "whole"]]
    if sys.platform == "win32":
        from tests.platforms.remote_servers import use_host

        use_host(config)
        if is_wine():
            limit_sleeps_of_event_loops()


def limit_sleeps_of_event_loops() -> None:
    """Wine 8 sometimes loses the wake-up of ``call_soon_threadsafe``. A loop without timers then sleeps for ever.

    That happens in plain asyncio too. A shorter sleep only runs callbacks that are due, so it hides no lost signal.
    """
    from asyncio.windows_events import IocpProactor

    select = IocpProactor.select

    def select_briefly(proactor, timeout=None):
        return select(proactor, WINE_SLEEP_S if timeout is None else min(timeout, WINE_SLEEP_S))

    IocpProactor.select = select_briefly


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    is_ignored = any(collection_path.match(path) for paths in LISTS["not_imported"].values() for path in paths)
    return True if is_ignored else None


@pytest.hookimpl(wrapper=True)  # before `leave_out_repetitions` marks the other APIs and engines as slow
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
    left_out = set(filter(is_left_out, items))
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]
    return (yield)


def is_left_out(item: pytest.Item) -> bool:
    is_slow = item.get_closest_marker("slow") is not None
    excludes_system = any(mark.args[0] is True for mark in item.iter_markers("skipif"))
    if is_slow or excludes_system or is_on_other_engine(item):
        return True
    if item.config.getoption("share") and not is_in_share(item):
        return True
    if item.config.getoption("rest") and is_in_share(item):
        return True
    if sys.platform != "win32":
        return False
    return is_listed(item, "not_on_windows") or (is_wine() and is_listed(item, "not_under_wine"))


def is_in_share(item: pytest.Item) -> bool:
    pattern = LISTS["share"].get(item.nodeid.removeprefix("tests/").partition("::")[0])
    return pattern is not None and re.search(pattern, item.nodeid) is not None


def is_on_other_engine(item: pytest.Item) -> bool:
    """Return whether a test runs on another engine than memory, SQLite, a single Redis or PostgreSQL."""
    parameters = item.name.partition("[")[2].removesuffix("]").split("-")
    fixtures = [name.removesuffix("_session") for name in getattr(item, "fixturenames", ()) if "_session" in name]
    return not OTHER_ENGINES.isdisjoint([*parameters, *fixtures])


def is_listed(item: pytest.Item, table: str) -> bool:
    return any(re.search(pattern, item.nodeid) for patterns in LISTS[table].values() for pattern in patterns)


@functools.cache
def is_wine() -> bool:
    return hasattr(ctypes.WinDLL("ntdll"), "wine_get_version")
