"""The groups of tests that `make test` runs, and a pytest plugin that tells them from the rest."""

import functools
import re
from collections.abc import Mapping
from pathlib import Path, PurePosixPath
from typing import NamedTuple

import pytest

from tests.support.selection import costly_server


class Group(NamedTuple):
    """Tests that belong together, without those on costly servers."""

    name: str
    share_s: float
    """The processor time that it may take. Two cores give 360 s in three minutes, and a busy machine gives less."""
    paths: tuple[str, ...]
    """Folders and files below `tests`."""
    sample: str = ""
    """A pattern for the ids of the tests that are taken."""


LONG_WORKLOADS = "store-(hours|days|fills|progress)"
"""A seed of each of these takes more than ten seconds, so they are left to `make test-rest`."""


def without(*costly: str) -> str:
    """Return a pattern for the ids that match none of ``costly``. Those tests are left to `make test-rest`."""
    return f"^(?!.*({'|'.join(costly)}))"


GROUPS = (
    Group(
        "protocols",
        90,
        ("core", "runtime"),
        without(r"test_(interrupts.*|signal_handlers|many_waiters|overload|many_members|once_deploys)\.py"),
    ),
    Group(
        "both APIs",
        15,
        ("api", "testing"),
        without("within_little_memory", "test_server_down", "test_cancelled_blocks", "test_fence_types"),
    ),
    Group("contract", 16, ("contract",), r"\[(memory|redis|sqlite-blocking|store-blocking)\b"),
    Group("Redis", 25, ("engines/redis", "engines/common"), without("test_compact_marks", "test_faults_")),
    Group("faults on Redis", 4, ("engines/test_holder_faults.py", "engines/test_network_faults.py"), r"\[on redis"),
    Group("placement", 35, ("placement",), without("test_picture")),
    Group(
        "routing",
        15,
        ("routing/test_router.py", "routing/test_routes.py", "routing/test_outcomes.py"),
        without("outage_of_all_nodes"),
    ),
    Group("store", 20, ("store/client", "store/data", "store/node", "store/protocol"), without("test_bulk")),
    Group(
        "simulator",
        20,
        ("simulator/test_seeds.py", "simulator/test_recovery.py"),
        rf"\[(memory|store)-(?!redis|{LONG_WORKLOADS}).*-1\]|busy_is_true\[(5|8|21)\]",
    ),
    Group("one process", 10, ("one_process/test_programs.py",), r"test_no_seed_shows_a_fault\[1\]"),
    Group("ownership", 5, ("programs/test_drawn.py", "programs/test_ownership.py")),
    Group("examples", 9, ("docs/test_examples.py", "docs/test_guarantees.py")),
)
OVERHEAD = Group("collection and servers", 55, ())


def group_of(test: str) -> Group | None:
    """Return the group of the test with this id, or None if it belongs to the rest."""
    groups = _groups_with(test.partition("::")[0])
    return None if costly_server(test) else next((one for one in groups if re.search(one.sample, test)), None)


@functools.cache
def _groups_with(file: str) -> list[Group]:
    path = PurePosixPath(file)
    return [group for group in GROUPS if any(path.is_relative_to(f"tests/{own}") for own in group.paths)]


def shares(spent_s: Mapping[str, float]) -> list[tuple[Group, float]]:
    """Add up processor times, which are given by the ids of tests and by other names for what is no test."""
    totals = dict.fromkeys((*GROUPS, OVERHEAD), 0.0)
    for name, seconds in spent_s.items():
        totals[group_of(name) or OVERHEAD] += seconds
    return list(totals.items())


def pytest_addoption(parser: pytest.Parser) -> None:
    text = "run only the groups of `make test`, or only the rest; a path that is named runs whole"
    parser.addoption("--groups", choices=("only", "skip"), help=text)


def chosen(config: pytest.Config) -> str | None:
    """Return the value of ``--groups``, if it applies."""
    return None if config.args_source is pytest.Config.ArgsSource.ARGS else config.getoption("groups")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not even import the rest. Each worker would spend seconds on it."""
    if chosen(config) != "only":
        return None
    own = [config.rootpath / "tests" / path for group in GROUPS for path in group.paths]
    is_needed = any(collection_path.is_relative_to(path) or path.is_relative_to(collection_path) for path in own)
    return None if is_needed else True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if choice := chosen(config):
        grouped = {item for item in items if group_of(item.nodeid) and not item.get_closest_marker("slow")}
        left_out = grouped if choice == "skip" else set(items) - grouped
        config.hook.pytest_deselected(items=list(left_out))
        items[:] = [item for item in items if item not in left_out]
