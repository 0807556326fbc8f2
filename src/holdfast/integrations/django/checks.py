"""Django system checks for holdfast's settings, which ``manage.py check --deploy`` runs.

They report locks that do not work across machines, and caches whose ``add`` and ``incr`` are not always atomic.
"""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
from collections.abc import Iterator
from importlib import import_module
from typing import Any

from .cache import ShardedCache

_checks: Any = import_module("django.core.checks")
_cache: Any = import_module("django.core.cache")


def register() -> None:
    _checks.register(check_locks, deploy=True)
    _checks.register(check_caches, _checks.Tags.caches, deploy=True)


def check_locks(app_configs: object, **_: object) -> list[Any]:
    """Return a Django system check warning if the configured locks work only within one process or machine."""
    from . import _client_if_named  # pyright: ignore[reportPrivateUsage]

    hf = _client_if_named("hf")
    if hf is None:
        limit = "No engine is named, so locks and migrate are refused, and each process runs get_or_set by itself."
    elif hf.capabilities.scope == "process":
        limit = "Locks exclude only other threads of the same process."
    elif hf.capabilities.scope == "machine":
        limit = "Locks exclude only other processes of the same machine."
    else:
        return []
    return [
        _checks.Warning(
            limit,
            hint=(
                "If several machines run this project, point all of them at the same engine: set HOLDFAST = "
                "{'URL': 'redis://…'}, or the environment variable HOLDFAST_URL."
            ),
            id="holdfast.W001",
        )
    ]


def check_caches(app_configs: object, **_: object) -> list[Any]:
    """Return Django system check messages for the configured holdfast caches in which ``add`` and
    ``incr`` are not always atomic.
    """
    return [message for alias in _cache.caches for message in _check_cache(alias)]


def _check_cache(alias: str) -> Iterator[Any]:
    cache = _cache.caches[alias]
    if not isinstance(cache, ShardedCache):
        return
    if cache.in_memory:
        yield _checks.Warning(
            f"The cache {alias!r} is private to each process, so add() and incr() do not work across processes.",
            hint="memory:// is for tests. Give the URLs of servers as LOCATION.",
            id="holdfast.W002",
        )
    elif not cache.always_atomic:
        yield _checks.Info(
            (
                f"In the few seconds after a server of the cache {alias!r} has failed or come back, add() and "
                "incr() are not atomic: two clients may both add the same key, and an increment may be lost."
            ),
            hint=(
                'If locks or rate limits rely on add() or incr(), use three servers or more, and "OPTIONS": '
                '{"replicas": 3, "write": 2, "read": 2}. After this change, the cache starts out empty.'
            ),
            id="holdfast.I001",
        )
