"""Celery tasks that never run on two workers at once, or are not queued twice.

Importing this package connects holdfast's handlers to the signals of Celery's workers.
"""

from . import worker_signals as worker_signals
from .lock_attempts import OnBusy
from .locked_tasks import current_lease, locked
from .queued_tasks import queued_once

__all__ = ["OnBusy", "current_lease", "locked", "queued_once"]

# A pickle names a function by its module, and earlier releases have only this one.
for _function in (current_lease, locked, queued_once):
    _function.__module__ = __name__
