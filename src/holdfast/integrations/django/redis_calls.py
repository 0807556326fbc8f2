"""The calls of django-redis that `ShardedCache` cannot serve, and errors that say what to use instead."""

from ...errors import Misuse

_OWN_CLIENT = (
    "use a client of your own, such as redis.Redis.from_url(url), or django_redis.cache.RedisCache under another alias "
    "in CACHES"
)

_SETS = (
    "sadd scard sdiff sdiffstore sinter sinterstore sismember smembers smismember smove spop srandmember srem sscan "
    "sscan_iter sunion sunionstore"
)
_HASHES = "hdel hexists hkeys hlen hset"
_SORTED_SETS = (
    "zadd zcard zcount zincrby zpopmax zpopmin zrange zrangebyscore zrank zrem zremrangebyscore zrevrange "
    "zrevrangebyscore zscore"
)


def _advice_for(names: str, redis_type: str, python_type: str) -> dict[str, str]:
    advice = (
        f"it keeps each value whole, so store a {python_type} with set() and get(), and change it inside "
        f"'with cache.lock(key)'. For Redis's {redis_type}, {_OWN_CLIENT}"
    )
    return dict.fromkeys(names.split(), advice)


ADVICE = {
    "client": f"its values are on several servers, so call the cache's own methods. For Redis commands, {_OWN_CLIENT}",
    **_advice_for(_SETS, "sets", "Python set"),
    **_advice_for(_HASHES, "hashes", "dict"),
    **_advice_for(_SORTED_SETS, "sorted sets", "dict of scores"),
}
"""What to use instead, by the name of each attribute that only django-redis's cache has."""


def check_no_client(client: object) -> None:
    """Raise `Misuse` if a call names a Redis client or pipeline, as django-redis allows."""
    if client is not None:
        raise Misuse(
            "ShardedCache chooses the servers of each key itself, so leave out django-redis's argument client=. "
            "In place of a pipeline, use get_many(), set_many() or delete_many()"
        )
