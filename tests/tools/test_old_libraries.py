"""`make test-old-libraries` tests the oldest versions that users may install, and notices if it gets others."""

from __future__ import annotations

import sys
from importlib.metadata import version
from pathlib import Path

import pytest

from tools.old_libraries import check_versions, pin_to_lowest, plan_runs


def test_a_higher_bound_for_the_tests_does_not_raise_the_pin() -> None:
    extras = {"test": ["sqlalchemy>=2.0.22", "sqlalchemy-utils>=0.1"], "sqlalchemy": ["SQLAlchemy>=2,<2.2"]}
    assert pin_to_lowest("sqlalchemy", extras) == "sqlalchemy==2"


def test_a_library_without_a_lower_bound_is_refused() -> None:
    with pytest.raises(SystemExit, match="no lower bound for celery"):
        pin_to_lowest("celery", {"test": ["celery<6"]})


def test_a_newer_version_than_the_pinned_one_fails_the_run() -> None:
    installed = f"pytest=={version('pytest')}"
    check_versions(Path(sys.executable), [installed])
    with pytest.raises(SystemExit, match=r"has pluggy \S+, but the tests need pluggy==0\.1"):
        check_versions(Path(sys.executable), [installed, "pluggy==0.1"])


def test_only_the_files_that_import_sqlmodel_are_left_to_the_second_run() -> None:
    lowest, second = plan_runs()
    assert {"tests/integrations/test_celery.py", "tests/programs/test_fenced_rows.py"} <= {*lowest.tests}
    assert "tests/programs/test_once_objects.py" in {*second.tests} - {*lowest.tests}
