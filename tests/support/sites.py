"""What a test of faults has to know about each engine, so that the test is written once for all of them."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import urlsplit

import pytest

from holdfast.engines.redis.cell_scripts import PUT
from holdfast.engines.redis.lock_scripts import ENTER_LOCK
from tests.support.engines import DOCUMENT_STORES
from tests.support.postgres_live import call_of
from tests.support.zookeeper_live import LONG, SHORT

DOCUMENTS = ("mysql", "kubernetes", *DOCUMENT_STORES)


@dataclass(frozen=True)
class Site:
    """An empty engine, and how to get short and long leases on it."""

    engine: str
    url: str
    short_url: str
    """The URL for a client whose leases are meant to expire."""
    short_s: float | None
    """The ``ttl_s`` of such a lease, or None if ``short_url`` decides it."""
    long_s: float | None
    """The ``ttl_s`` of a lease that has to last on a busy machine, or None if ``url`` decides it."""
    marks: Mapping[str, bytes] = field(default_factory=dict)
    """For each kind of request, bytes by which a proxy recognises it."""

    @property
    def short(self) -> dict[str, Any]:
        """The options of a lock whose lease is meant to expire."""
        return {} if self.short_s is None else {"ttl_s": self.short_s}

    @property
    def long(self) -> dict[str, Any]:
        """The options of a lock whose lease has to last."""
        return {} if self.long_s is None else {"ttl_s": self.long_s}

    @property
    def wait_s(self) -> float:
        """How long a test waits for the end of a short lease."""
        return 60.0 if self.engine in ("quorum", "sqlite", *DOCUMENTS) else 30.0

    @property
    def port(self) -> int:
        port = urlsplit(self.url).port
        assert port is not None
        return port

    def through(self, proxy_port: int) -> Site:
        """Return the same engine, reached through a proxy."""
        ports = f":{self.port}", f":{proxy_port}"
        return replace(self, url=self.url.replace(*ports, 1), short_url=self.short_url.replace(*ports, 1))


VALUE = b"precious"
"""The value of a put that a proxy is to recognise."""

MARKS = {
    "redis": {"enter": ENTER_LOCK.by_sha, "try": ENTER_LOCK.by_sha, "put": PUT.by_sha},
    "postgres": {"enter": call_of("enter"), "try": call_of("enter"), "leave": call_of("leave"), "put": call_of("put")},
    # The key of a claim has its TTL, so these marks need the default one.
    "etcd": {"enter": b"!15.0!", "leave": b"!15.0!", "put": VALUE},
    "zookeeper": {"enter": b"/1c!", "try": b"/1w!", "leave": b"/1c!", "put": VALUE},
}

SHORT_S = {"sqlite": 1.5, "etcd": 2.0, **dict.fromkeys(DOCUMENTS, 4.0)}
"""The engines whose short leases are longer than a second."""


def site_of(engine: str, url: str) -> Site:
    marks = MARKS.get(engine, {})
    if engine == "zookeeper":
        return Site(engine, f"{url}?{LONG}", short_url=f"{url}?{SHORT}", short_s=None, long_s=None, marks=marks)
    long_s = 300.0 if engine in DOCUMENTS else 60.0
    return Site(engine, url, short_url=url, short_s=SHORT_S.get(engine, 1.0), long_s=long_s, marks=marks)


def on(*engines: str) -> pytest.MarkDecorator:
    """Run a test on each of ``engines``, with both APIs. The test's file defines the fixture ``site``.

    CI runs one API on each engine, because an id such as "on etcd" does not count as a repetition. Document stores are
    slow, and one API is enough there: the contract suite holds both to the same answers.
    """
    cases: list[Any] = []
    for engine in engines:
        is_slow = engine in DOCUMENTS
        marks = [pytest.mark.slow, pytest.mark.timeout(600)] if is_slow else []  # some servers take long to start
        apis = ("sync",) if is_slow else ("sync", "aio")
        cases += [pytest.param(engine, api, marks=marks, id=f"on {engine}-{api}") for api in apis]
    return pytest.mark.parametrize(("site", "api_name"), cases, indirect=["site"])
