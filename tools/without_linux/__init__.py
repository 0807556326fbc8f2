"""Runs tests as on macOS, as far as Linux can imitate it: `site/sitecustomize.py` says what is hidden or changed."""

import os
from pathlib import Path

ROOT = Path(__file__).parents[2]


def environment() -> dict[str, str]:
    """Return the environment in which a Python, and each one that it starts, is without Linux's features."""
    path = filter(None, [str(Path(__file__).with_name("site")), os.environ.get("PYTHONPATH")])
    return {**os.environ, "PYTHONPATH": os.pathsep.join(path)}
