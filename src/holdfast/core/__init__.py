"""Internal. The protocols of locks, elections, groups and the other recipes, each written once against a `Runtime`.

The recipes are built from turnstiles and cells. A rate limit is a semaphore whose permits are kept until the period is
over. ``once`` is a lock and a record: a cell for a period, or a mark for a key. A barrier is a group and a cell, a
latch is a cell, and a worker id is a lock for each number.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:  # for the annotations of `Client`
    from . import election as election
    from . import once as once
else:
    from .._lazy_imports import load_on_demand

    load_on_demand(globals(), {})
