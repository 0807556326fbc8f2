"""Run a test for many seeds as one test: pytest needs longer for an item than most of these tests for a seed."""

from __future__ import annotations

from collections.abc import Callable


def each_seed(count: int) -> Callable[[Callable[[int], None]], Callable[[], None]]:
    """Decorate a test whose only parameter is a seed. A failure names its seed."""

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
