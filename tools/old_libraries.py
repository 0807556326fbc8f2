"""Runs the integrations' tests with the oldest libraries that pyproject.toml allows, for `make test-old-libraries`.

    python -m tools.old_libraries install FOLDER
    python -m tools.old_libraries test FOLDER [OPTIONS OF PYTEST]

`make test-lowest` lets a resolver choose the versions, and any test dependency can raise them. Here they are pinned.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import NamedTuple

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

ROOT = Path(__file__).resolve().parents[1]
OLDEST_PYTHON = (3, 11)
TEST_FOLDERS = ("tests/integrations", "tests/programs", "tests/hooks")

INTEGRATED = (
    "apscheduler",
    "celery",
    "django",
    "fastapi",
    "opentelemetry-api",
    "prometheus-client",
    "redis",
    "sqlalchemy",
    "starlette",
)
COMPANIONS = ("aiosqlite", "anyio", "django-apscheduler", "django-redis", "httpx", "kombu", "opentelemetry-sdk")
"""The newest versions of these need not work with the oldest of `INTEGRATED`."""


class Run(NamedTuple):
    """A virtual environment, and the tests that run in it."""

    name: str
    requirements: list[str]
    tests: list[str]
    """Files and options for pytest."""


def pin_to_lowest(library: str, extras: dict[str, list[str]]) -> str:
    """Return a requirement for the lowest bound of ``library`` in any extra. The tests' extra may have a higher one."""
    requirements = [Requirement(line) for lines in extras.values() for line in lines]
    bounds = [
        Version(specifier.version)
        for requirement in requirements
        if canonicalize_name(requirement.name) == library
        for specifier in requirement.specifier
        if specifier.operator == ">="
    ]
    if not bounds:
        raise SystemExit(f"holdfast: pyproject.toml has no lower bound for {library}: add one")
    return f"{library}=={min(bounds)}"


def files_with(pattern: str) -> set[str]:
    """Return the test files whose text matches ``pattern``."""
    paths = [path for folder in TEST_FOLDERS for path in (ROOT / folder).glob("test_*.py")]
    matches = re.compile(pattern, re.IGNORECASE | re.MULTILINE).search
    return {path.relative_to(ROOT).as_posix() for path in paths if matches(path.read_text("utf-8"))}


def plan_runs() -> list[Run]:
    """Return the runs. SQLModel needs a later SQLAlchemy than holdfast does, so its tests have a second one."""
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]
    integrations = files_with("apscheduler|celery|django|fastapi|opentelemetry|prometheus|sqlalchemy|starlette")
    need_sqlmodel = files_with("^(from|import) sqlmodel")
    return [
        Run(
            name="lowest",
            requirements=[pin_to_lowest(library, extras) for library in INTEGRATED + COMPANIONS],
            tests=[*sorted(integrations - need_sqlmodel), "-k", "not sqlmodel"],
        ),
        Run(
            name="sqlalchemy-2.0",
            requirements=["sqlalchemy==2.0.*", pin_to_lowest("sqlmodel", extras)],
            tests=sorted(files_with("sqlalchemy|sqlmodel")),
        ),
    ]


def check_versions(python: Path, requirements: list[str]) -> None:
    """Exit unless ``python`` finds the required version of each library, and not the one of the base environment."""
    required = [Requirement(line) for line in requirements]
    program = "import importlib.metadata, sys; print(*map(importlib.metadata.version, sys.argv[1:]))"
    names = [requirement.name for requirement in required]
    versions = subprocess.check_output([python, "-c", program, *names], text=True).split()
    for requirement, version in zip(required, versions, strict=True):
        if version not in requirement.specifier:
            raise SystemExit(
                f"holdfast: {python} has {requirement.name} {version}, but the tests need {requirement}: "
                "run `make clean`, and try again"
            )
    print("holdfast: testing with", ", ".join(map(" ".join, zip(names, versions, strict=True))), flush=True)


def install(folder: Path) -> None:
    """Make an environment for each run, on top of the one that runs this program."""
    if sys.version_info[:2] != OLDEST_PYTHON:
        raise SystemExit(
            "holdfast: the oldest libraries need Python 3.11: make test-old-libraries PYTHON=python3.11 VENV=.venv-3.11"
        )
    for run in plan_runs():
        # The base has packages that want newer versions, such as RQ. These tests do not import them.
        arguments = ["--no-warn-conflicts", *run.requirements]
        subprocess.run(["sh", ROOT / "tools/layered_venv.sh", sys.prefix, folder / run.name, *arguments], check=True)


def run_tests(folder: Path, options: list[str]) -> int:
    """Make all runs, also after a failure. Return the highest exit status of pytest."""
    statuses: list[int] = []
    for run in plan_runs():
        python = folder / run.name / "bin" / "python"
        check_versions(python, run.requirements)
        statuses.append(abs(subprocess.call([python, "-m", "pytest", *run.tests, *options], cwd=ROOT)))
    return max(statuses)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("action", choices=("install", "test"))
    parser.add_argument("folder", type=Path, help="the folder of the virtual environments")
    parser.add_argument("options", nargs=argparse.REMAINDER, help="passed to pytest")
    arguments = parser.parse_args()
    folder = arguments.folder.absolute()
    if arguments.action == "test":
        return run_tests(folder, arguments.options)
    install(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
