"""Every planted bug still applies to the source: what it replaces is there. No seed runs, so slow bugs are included."""

import functools
import importlib
import inspect
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType

import pytest

from tests.simulator import test_exhaustive_store
from tests.support.planting import rewrite

type Plant = Callable[[pytest.MonkeyPatch], None]

FILES = sorted(path.stem for path in Path(__file__).parent.glob("test_planted_*.py"))


def is_plant(value: object) -> bool:
    return inspect.isfunction(value) and list(inspect.signature(value).parameters) == ["patch"]


def plants_in(module: ModuleType) -> Iterator[tuple[str, Plant]]:
    """Yield the name and the plant of each bug: the functions of just ``patch``, and the entries of ``BUGS``."""
    yield from ((name, value) for name, value in vars(module).items() if is_plant(value))
    table = getattr(module, "BUGS", None)
    if isinstance(table, dict):  # the other tables list only such functions
        for name, bug in table.items():
            yield name, bug.plant if hasattr(bug, "plant") else bug[0]


def problem_of(plant: Plant) -> str | None:
    """Return why a bug cannot be planted, or None if it can."""
    with pytest.MonkeyPatch.context() as patch:
        try:
            plant(patch)
        except Exception as error:
            return repr(error)
    return None


def assert_all_apply(plants: dict[str, Plant]) -> None:
    assert plants
    problems = [f"{name}: {problem}" for name, plant in plants.items() if (problem := problem_of(plant))]
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize("file", FILES)
def test_each_bug_for_the_simulator_can_be_planted(file: str) -> None:
    assert_all_apply(dict(plants_in(importlib.import_module(f"tests.simulator.{file}"))))


def test_each_bug_for_the_exhaustive_search_of_the_store_can_be_planted() -> None:
    assert_all_apply(
        {
            name: functools.partial(rewrite, owner=owner, name=function, right=right, wrong=wrong)
            for name, (_, owner, function, right, wrong) in test_exhaustive_store.BUGS.items()
        }
    )


def test_a_quote_that_is_not_in_the_source_is_reported() -> None:
    plant = functools.partial(rewrite, owner=inspect, name="isfunction", right="no such text", wrong="")
    assert "no such text" in str(problem_of(plant))
