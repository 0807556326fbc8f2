"""Realistic keys for benchmarks: file paths, line references and numeric ids."""

import os
import random
import sysconfig
from collections.abc import Iterator
from functools import cache
from itertools import islice


@cache
def paths() -> list[str]:
    """Return the paths of all files of the Python installation and its packages, shuffled."""
    found = {
        os.path.join(folder, file)
        for root in (sysconfig.get_path("stdlib"), sysconfig.get_path("purelib"))
        for folder, _, files in os.walk(root)
        for file in files
    }
    keys = sorted(path for path in found if path.isascii())
    random.Random(1).shuffle(keys)
    return keys


def lines(count: int) -> list[str]:
    """Return ``count`` keys such as ``…/json/decoder.py:123``, one for each line of the installed Python files,
    shuffled.
    """
    keys = list(islice(_lines(), count))
    if len(keys) < count:
        raise ValueError(f"there are only {len(keys)} lines of Python under this installation, not {count}")
    random.Random(2).shuffle(keys)
    return keys


def _lines() -> Iterator[str]:
    for path in paths():
        if path.endswith(".py"):
            with open(path, "rb") as file:
                for number, _ in enumerate(file, 1):
                    yield f"{path}:{number}"


def ids(count: int) -> list[str]:
    """Return ``count`` different numeric ids of 8 digits as text, as in URLs and cache keys."""
    return [str(number) for number in random.Random(3).sample(range(10**7, 10**8), count)]


def node_names(count: int) -> list[str]:
    return [f"node-{number}.example.net" for number in range(count)]
