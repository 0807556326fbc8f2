"""Re-exports `LockOptions` from `locks.options`, so that its old import path still works."""

from .locks.options import LockOptions as LockOptions
