"""Re-exports `FailoverChange` under its old name `Change`, so that old imports still work."""

from .changes import ChangeStep as Step
from .changes import FailoverChange as Change

__all__ = ["Change", "Step"]
