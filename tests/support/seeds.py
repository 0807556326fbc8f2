"""How many random cases a test tries."""

import os
from collections.abc import Callable

from hypothesis import settings

EXAMPLES = int(os.environ.get("HOLDFAST_EXAMPLES", "20"))
"""The measure of the costliest random tests. `make test-newest` raises it to 100."""


def scaled(count: int) -> int:
    """Return how many of ``count`` random cases to try: a quarter in `make test`, by its profile of Hypothesis."""
    return max(1, count * settings().max_examples // 100)


def each_seed(count: int) -> Callable[[Callable[[int], None]], Callable[[], None]]:
    """Decorate a test whose only parameter is a seed, so that all seeds are one item for pytest, which is cheaper."""

    def decorate(test: Callable[[int], None]) -> Callable[[], None]:
        def run() -> None:
            for seed in range(count):
                try:
                    test(seed)
                except Exception as failure:
                    failure.add_note(f"seed {seed}")
                    raise

        return run

    return decorate
