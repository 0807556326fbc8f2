"""The package hiredis, which `tools/venv.sh` puts beside the environment: in it, redis-py would always use it."""

import functools
import importlib
import os
import sys
from pathlib import Path
from typing import Any

import pytest


def folder() -> str:
    """Return what to add to the path of a process that is to have hiredis. Skip the test if it is missing."""
    found = Path(os.environ.get("HOLDFAST_HIREDIS_FOLDER") or f"{sys.prefix}-hiredis")
    if not (found / "hiredis").is_dir():
        pytest.skip(f"hiredis is not in {found}: run `make venv`")
    return str(found)


@functools.cache
def reader_type() -> Any:
    """Return `hiredis.Reader`, without letting other code of this process import the package."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "path", [folder(), *sys.path])
        reader = importlib.import_module("hiredis").Reader
    del sys.modules["hiredis"]
    return reader
