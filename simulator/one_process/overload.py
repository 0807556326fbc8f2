"""Makes a handful of callers overload a lock, in the programs that have the word ``overload``."""

from random import Random

from ..constants import OVERLOAD, modules_with


def lower_thresholds(seed: int) -> None:
    """Change the product's constants for good, which is until the run's process ends."""
    random = Random(f"thresholds {seed}")
    for key, values in OVERLOAD.items():
        value = random.choice(values)
        for module in modules_with(key):
            setattr(module, key.rpartition(".")[2], value)
