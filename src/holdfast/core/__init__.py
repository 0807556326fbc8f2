"""The protocols of locks, elections, groups and the other recipes, each written once against a `Runtime`."""

from functools import partial
from typing import TYPE_CHECKING

from .._migration.old_paths import old_submodule

if not TYPE_CHECKING:  # Type checkers would accept any misspelled name.
    __getattr__ = partial(old_submodule, __name__)
