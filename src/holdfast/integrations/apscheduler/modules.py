"""The modules of APScheduler 3 that this integration uses."""

from importlib import import_module
from typing import Any

from ...errors import Unsupported, install_command

try:
    # APScheduler has no type annotations. `import_module` lets type checkers treat its modules as `Any`.
    base: Any = import_module("apscheduler.schedulers.base")
    events: Any = import_module("apscheduler.events")
    jobstores: Any = import_module("apscheduler.jobstores.base")
    memory: Any = import_module("apscheduler.jobstores.memory")
    util: Any = import_module("apscheduler.util")
except ModuleNotFoundError as missing:
    if not (missing.name or "").startswith("apscheduler."):
        raise
    raise Unsupported(
        f"holdfast's scheduler integration needs APScheduler 3: {install_command('apscheduler')}. With "
        "APScheduler 4 you do not need this integration, because its schedulers coordinate through a shared data store"
    ) from missing

REDIS = "apscheduler.jobstores.redis"


def module_of(*methods: object) -> str:
    """Return the name of the module that defines all these methods of a job store, or "" if they differ in that.

    This tells the kind of a job store without importing any driver. It also tells a subclass with methods of its own,
    which may store jobs in another way.
    """
    modules = {str(getattr(method, "__module__", "")) for method in methods}
    return modules.pop() if len(modules) == 1 else ""


def is_private(jobstore: object) -> bool:
    """Return whether an APScheduler job store is private to this process. Only in-memory stores are; all
    others are assumed to be shared.
    """
    return isinstance(jobstore, memory.MemoryJobStore)
