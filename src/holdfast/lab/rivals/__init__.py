"""Internal. Adapters for the locks of other libraries. They run in the same fault-injection tests as holdfast's
lock, so that the results can be compared.
"""

from .base import AdapterOptions as AdapterOptions
from .base import Rival, RivalLock
from .on_postgres import AdvisoryRival
from .on_redis import PotteryRival, PythonRedisLockRival, RedisPyRival
from .on_tooz import ToozRival
from .on_zookeeper import KazooRival

RIVALS = {
    "redis-py": Rival("redis", "redis", "redis", RedisPyRival, "a Redis key with an expiry time, which is not renewed"),
    "python-redis-lock": Rival("redis", "python-redis-lock", "redis_lock", PythonRedisLockRival, "renewed by a thread"),
    "pottery": Rival("quorum", "pottery", "pottery", PotteryRival, "Redlock on three servers"),
    "tooz-redis": Rival("redis", "tooz", "tooz", ToozRival, "its driver for Redis, with heartbeats"),
    "kazoo": Rival("zookeeper", "kazoo", "kazoo", KazooRival, "an ephemeral node on a session"),
    "tooz-zookeeper": Rival("zookeeper", "tooz", "tooz", ToozRival, "kazoo's lock, without a session listener"),
    "advisory": Rival(
        "postgres", "psycopg[binary]", "psycopg", AdvisoryRival, "PostgreSQL's advisory lock, tied to a connection"
    ),
    "tooz-postgres": Rival("postgres", "tooz", "tooz", ToozRival, "an advisory lock on a connection of its own"),
}

__all__ = ["RIVALS", "AdapterOptions", "Rival", "RivalLock"]
