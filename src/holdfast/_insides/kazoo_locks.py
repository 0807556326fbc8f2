"""Copies a lock of kazoo, and finds its znode. kazoo is not imported."""

from typing import Any


def is_lock(recipe: object) -> bool:
    """Return whether an object of kazoo is a ``Lock``, ``ReadLock`` or ``WriteLock``."""
    return hasattr(recipe, "_exclude_names")


def inside_tooz(lock: Any) -> object:
    """Return the lock of kazoo that a lock of tooz wraps."""
    return lock._lock


def unused_copy(lock: Any) -> Any:
    return type(lock)(lock.client, lock.path, lock.data.decode(), lock._exclude_names)


def has_znode(lock: Any) -> bool:
    return lock._find_node() is not None


def delete_znode(lock: Any) -> None:
    """Delete the lock's znode if it has one. Raises kazoo's ``NoNodeError`` if the znode vanishes meanwhile."""
    if node := lock._find_node():
        lock._delete_node(node)
