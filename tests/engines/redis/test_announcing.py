"""A client without ``wait_replicas=strict`` announces itself before its first grant. Its reads cost nothing more."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

pytest.importorskip("redis")

import holdfast
from holdfast import Unavailable
from holdfast.engines.redis import verifier
from holdfast.engines.redis.marker import Markers
from holdfast.lab.servers import eventually
from tests.support.redis_strict import StrictService, cut_off, reconnect

pytestmark = [pytest.mark.live, pytest.mark.slow]


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StrictService]:
    with StrictService(tmp_path_factory.mktemp("service")) as deployment:
        yield deployment


@pytest.mark.parametrize("scheme", ["sentinel", "plain"])
def test_reads_add_no_checks_of_the_marker_and_do_not_replace_the_announcement(
    service: StrictService, connect: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, scheme: str
) -> None:
    primary, *replicas = service.servers
    with holdfast.connect(service.strict_url, patience_s=60) as strict:
        eventually(lambda: strict.lock("x").holders() == [] and service.is_roll_current(), 60)
    monkeypatch.setattr(verifier, "CHECK_S", 3600.0)
    for module in ("_transport.connection_pool", "engines.redis.sentinel"):  # a new connection brings a check
        monkeypatch.setattr(f"holdfast.{module}.IDLE_S", 3600.0)
    checks = []
    check = Markers.check
    monkeypatch.setattr(Markers, "check", lambda *args, **options: checks.append(args) or check(*args, **options))

    client = connect(service.url if scheme == "sentinel" else primary.url, patience_s=5)
    client.cell("any").read()
    checks.clear()
    for _ in range(20):
        client.cell("any").read()
    assert len(checks) == 0

    try:
        for replica in replicas:
            cut_off(replica)
        with pytest.raises(Unavailable):
            client.lock(scheme).acquire()
    finally:
        for replica in replicas:
            reconnect(replica)
