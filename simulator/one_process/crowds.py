"""Makes a handful of callers overload a lock, in the programs that have the word ``crowd``."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from random import Random
from typing import Any

from ..constants import CROWDS, modules_with


def lower_thresholds(seed: int, clients: Iterable[Any]) -> None:
    """Change the product's constants for good, which is until the run's process ends."""
    random = Random(f"thresholds {seed}")
    for key, values in CROWDS.items():
        value = random.choice(values)
        for module in modules_with(key):
            setattr(module, key.rpartition(".")[2], value)
    for client in clients:
        engine = client._engine
        engine.capabilities = replace(engine.capabilities, long_queue=random.choice((0, 0, 1, 2)))
