"""Runs a test of `RedisLock` on both APIs: the calls of asyncio are made on a loop in another thread."""

import asyncio
import contextlib
import inspect
from concurrent.futures import ThreadPoolExecutor

import redis
import redis.asyncio

import holdfast
from holdfast._runtime.threads import drive
from holdfast.compat import AsyncRedisLock, RedisLock
from holdfast.lab.servers import eventually
from holdfast.model import PLAIN_LOCK, Turnstile
from tests.support.blocking import Loop


class Locks:
    """Makes locks of redis-py (`theirs`) and of holdfast (`ours`) for one API, on the server at ``url``."""

    def __init__(self, api, url):
        self.is_async = api == "aio"
        self.module = redis.asyncio if self.is_async else redis
        self.our_class = AsyncRedisLock if self.is_async else RedisLock
        self.url = url
        self._loop = Loop()
        self._stack = contextlib.ExitStack()
        self._stack.callback(self._close_loop)
        self._observer = self._stack.enter_context(holdfast.connect(url))
        self._threads = ThreadPoolExecutor(40)
        self.client = None

    def use(self, client):
        """Make later locks on this client, and close it at the end."""
        self.client = client
        close = getattr(client, "aclose", client.close)  # only an asyncio client has `aclose`
        self._stack.callback(self.run, close)
        return client

    def connect(self, url=None, **options):
        return self.use(self.module.Redis.from_url(url or self.url, **options))

    def ours(self, name="x", **options):
        return self.our_class(self.client, name, **{"thread_local": False} | options)

    def theirs(self, name="x", **options):
        return self.client.lock(name, **{"thread_local": False} | options)

    def run(self, method, *args, **kwargs):
        """Call a method of a lock or a client, and return its result."""

        async def on_loop():
            outcome = method(*args, **kwargs)
            return await outcome if inspect.isawaitable(outcome) else outcome

        return self._loop.run(on_loop()) if self.is_async else method(*args, **kwargs)

    def start(self, method, *args, **kwargs):
        """Begin such a call, and return its future."""
        return self._threads.submit(self.run, method, *args, **kwargs)

    def look(self, name="x"):
        session = self._observer.session
        return drive(session.call(session.engine.look(Turnstile(PLAIN_LOCK, name, 1))))

    def queue_up(self, lock, **options):
        """Begin to acquire ``lock``, and return the call's future once it is in the queue."""
        before = {claim.id for claim in self.look(lock.name).waiting}
        acquiring = self.start(lock.acquire, **{"blocking_timeout": 60} | options)
        eventually(lambda: {claim.id for claim in self.look(lock.name).waiting} - before)
        return acquiring

    def _close_loop(self):
        async def shut_down():
            await asyncio.get_running_loop().shutdown_asyncgens()

        if self.is_async:
            self._loop.run(shut_down())
            self._loop.close()

    def close(self):
        self._threads.shutdown()
        self._stack.close()
