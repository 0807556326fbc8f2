"""Search the scenes whose names contain one of the arguments, or all: ``python -m simulator.exhaustive_store``."""

import sys
import time

from .scenes import SCENES
from .search import search


def main(words: list[str]) -> int:
    failed = False
    for name, scene in SCENES.items():
        if not words or any(word in name for word in words):
            began = time.process_time()
            result = search(scene)
            print(f"{name}: {result.states:,} states in {time.process_time() - began:.0f} s", *result.steps, sep="\n  ")
            failed = failed or bool(result.steps)
    return failed


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
