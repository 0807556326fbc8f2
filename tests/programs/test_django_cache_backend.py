"""Programs that extend the cache backend for Django, or that were written for Django's own backend for Redis."""

import pytest

pytestmark = pytest.mark.since("0.4.0")

SETTINGS = """
from django.conf import settings
settings.configure(HOLDFAST={"URL": "memory://"})
from holdfast.integrations.django.cache import ShardedCache
"""


@pytest.fixture(autouse=True)
def _needs_django():
    pytest.importorskip("django")


@pytest.mark.fails_on("0.6.0")
def test_a_later_mixin_adds_methods_by_its_getattr(script):
    program = """
class Sets:
    def __getattr__(self, name):
        if name not in ("sadd", "add_member"):
            raise AttributeError(name)
        return lambda key, member: self.set(key, self.get(key, set()) | {member})

class Cache(ShardedCache, Sets):
    pass

cache = Cache("memory://", {})
cache.sadd("tags", "new")
cache.add_member("tags", "sale")
assert cache.get("tags") == {"new", "sale"}
assert not hasattr(cache, "client")
"""
    script(SETTINGS + program)
