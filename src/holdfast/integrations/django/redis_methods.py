"""The methods that django-redis adds to Django's cache API, such as ``lock``, ``ttl`` and ``keys``."""

import copy
import fnmatch
import glob
import math
import re
from abc import abstractmethod
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from typing import Any, Self, SupportsFloat, Unpack, cast

from ..._util.clock import wall
from ...core.locks.options import LockOptions
from ...errors import Misuse
from ...store.client.blocking import ShardedStore
from ...store.data.batches import batches
from ...sync.lock import Lock
from .outages import OutageGuard, none_in_outage
from .redis_calls import ADVICE, check_no_client


class DjangoRedisMethods:
    """A mixin that gives `ShardedCache` the extra methods of django-redis."""

    # `ShardedCache` and Django's ``BaseCache`` define these members.
    _outages: OutageGuard
    key_prefix: str
    make_key: Callable[..., str]
    make_and_validate_key: Callable[..., str]
    touch: Callable[..., bool]

    @property
    @abstractmethod
    def store(self) -> ShardedStore: ...

    def __getattr__(self, name: str) -> Any:
        if inherited := getattr(super(), "__getattr__", None):  # from a mixin of the user's subclass
            return inherited(name)
        # This has to be an AttributeError, since programs recognize django-redis by hasattr(cache, "client").
        if name in ADVICE:
            raise AttributeError(f"ShardedCache does not have django-redis's {name!r}: {ADVICE[name]}")
        return object.__getattribute__(self, name)

    def lock(
        self,
        key: str,
        version: int | None = None,
        timeout: float | timedelta | None = None,
        sleep: float | timedelta | None = None,
        blocking_timeout: float | timedelta | None = None,
        *,
        client: None = None,
        **options: Unpack[LockOptions],
    ) -> Lock:
        """Return a distributed lock for ``key``, on the engine configured in the Django setting ``HOLDFAST``.

        The lock is reentrant. If a database transaction is used while it is held, it lasts until that transaction ends:
        see `lock_until_commit`. It is renewed automatically, for at most ``timeout`` seconds if that is given.

        ``blocking_timeout`` is how long to wait for the lock. ``sleep`` has no effect, because waiters are notified
        when the lock is free. ``version`` is Django's cache key version. Further keyword arguments are those of
        `holdfast.Client.lock`.

        To acquire the lock without waiting, call its ``try_acquire()``. django-redis's ``blocking=False`` is not
        supported.
        """
        check_no_client(client)
        from . import hf  # a project that uses only the cache has no such client

        given: LockOptions = {"reentrant": True, "max_hold_s": timeout, "timeout_s": blocking_timeout, **options}
        return hf.lock(f"cache:{self.make_key(key, version=version)}", **given)

    def ttl(self, key: str, version: int | None = None, client: None = None) -> int | None:
        """Return the seconds until ``key`` expires, rounded up. Return None if it never does, or 0 if it is missing."""
        check_no_client(client)
        left_ms = self.pttl(key, version)
        return None if left_ms is None else math.ceil(left_ms / 1000)

    @none_in_outage
    def pttl(self, key: str, version: int | None = None, client: None = None) -> int | None:
        """Return the milliseconds until ``key`` expires. Return None if it never does, or 0 if it is missing."""
        check_no_client(client)
        found = self.store.entry(self.make_and_validate_key(key, version=version))
        if found is None:
            return 0
        return None if found.expires_at is None else max(1, round((found.expires_at - wall()) * 1000))

    def expire(self, key: str, timeout: float | timedelta, version: int | None = None, client: None = None) -> bool:
        """Make ``key`` expire in ``timeout`` seconds. Return whether the key exists."""
        check_no_client(client)
        return self.touch(key, timeout, version)

    def pexpire(self, key: str, timeout: float | timedelta, version: int | None = None, client: None = None) -> bool:
        """Make ``key`` expire in ``timeout`` milliseconds. Return whether the key exists."""
        check_no_client(client)
        timeout_s = float(timeout) / 1000 if isinstance(timeout, SupportsFloat | str | bytes) else timeout
        return self.touch(key, timeout_s, version)

    def expire_at(self, key: str, when: float | datetime, version: int | None = None, client: None = None) -> bool:
        """Make ``key`` expire at ``when``, a datetime or a Unix time in seconds. Return whether the key exists.

        A naive datetime is in local time. A time in the past deletes the key.
        """
        check_no_client(client)
        # Redis's EXPIREAT takes whole seconds, so django-redis drops a datetime's fraction.
        when_s = math.floor(when.timestamp()) if isinstance(when, datetime) else when
        return self.touch(key, when_s - wall(), version)

    def pexpire_at(self, key: str, when: float | datetime, version: int | None = None, client: None = None) -> bool:
        """Like `expire_at`, but to the millisecond. ``when`` is a datetime or a Unix time in milliseconds."""
        when_s = when.timestamp() if isinstance(when, datetime) else when / 1000
        return self.expire_at(key, when_s, version, client)

    def persist(self, key: str, version: int | None = None, client: None = None) -> bool:
        """Remove the expiry time of ``key``, so that its value is kept for ever. Return whether the key has a value.

        ``version`` is Django's cache key version.
        """
        check_no_client(client)
        return self.touch(key, None, version)

    @none_in_outage
    def keys(self, search: str = "*", version: int | None = None, client: None = None) -> list[str]:
        """Return the cache keys that match the pattern ``search``, such as ``user:*``.

        The wildcards are ``*``, ``?`` and ``[…]``. As in Redis, a backslash escapes the next character. ``version`` is
        Django's cache key version.

        This reads the names of all keys on the servers, so it gets slower as the cache grows.
        """
        check_no_client(client)
        return sorted(set(self.iter_keys(search, version)))

    def iter_keys(
        self, search: str = "*", version: int | None = None, itersize: int | None = None, *, client: None = None
    ) -> Iterator[str]:
        """Iterate over the keys that match the pattern ``search``. Unlike `keys`, this fetches them as needed.

        The keys come in no particular order, and a key may come twice if a server fails meanwhile. ``version`` is
        Django's cache key version. ``itersize`` is accepted but ignored. An outage raises an error even with
        ``IGNORE_EXCEPTIONS``, because a partial result would look complete.
        """
        check_no_client(client)
        head = self.make_key("", version=version)
        if self.make_key(search, version=version) != head + search:
            raise Misuse(
                "cannot search this Django cache by key pattern: its KEY_FUNCTION setting must return a "
                "string that ends with the key it was given"
            )
        # Translate Redis's pattern for fnmatch, which has no backslash escapes, and writes [^a] as [!a].
        pattern = re.sub(r"\\(.)|\[\^", lambda found: glob.escape(found[1]) if found[1] else "[!", search)
        matches = re.compile(fnmatch.translate(pattern)).match
        literal_start = re.split(r"[*?[\\]", search, maxsplit=1)[0]
        keys = self.store.scan((head + literal_start).encode())
        names = (key.decode(errors="replace")[len(head) :] for key in keys)
        return (name for name in names if matches(name))

    @none_in_outage
    def delete_pattern(
        self,
        pattern: str,
        version: int | None = None,
        itersize: int | None = None,
        *,
        prefix: str | None = None,
        client: None = None,
    ) -> int:
        """Delete the keys that match a pattern, and return how many were deleted.

        Like the method `keys`, this scans all keys on the servers, so it takes longer the more keys there are.
        ``prefix`` takes the place of ``KEY_PREFIX``.
        """
        check_no_client(client)
        if isinstance(cast(object, itersize), str):
            # django-redis has the prefix in this position. Ignoring it would delete the keys of another prefix.
            raise Misuse(f"the third argument of delete_pattern() is itersize: for a prefix, write prefix={itersize!r}")
        cache = self._with_prefix(prefix)
        count = 0
        for batch in batches(cache.iter_keys(pattern, version), len):
            self.store.delete_many([cache.make_and_validate_key(key, version=version) for key in batch])
            count += len(batch)
        return count

    def _with_prefix(self, prefix: str | None) -> Self:
        """Return a cache on the same store whose ``KEY_PREFIX`` is ``prefix``, or this cache for None."""
        if prefix is None:
            return self
        other = copy.copy(self)
        other.key_prefix = prefix
        return other
