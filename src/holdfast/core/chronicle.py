"""Re-exports `FailoverChange` and `ChangeStep` under their old names, so that old imports and pickles still work."""

from .changes import ChangeStep as Step
from .changes import FailoverChange as Change

__all__ = ["Change", "Step"]
