"""The URL option ``jute_maxbuffer`` moves the limit of a session, and changes nothing else."""

from __future__ import annotations

from pathlib import Path

import pytest

import holdfast
from holdfast.engines import engine_for
from holdfast.lab.servers import eventually
from holdfast.lab.servers.zookeeper import ZooKeeperServer
from tests.support.zookeeper_live import session_of

URL = "zookeeper://127.0.0.1:1/app"


@pytest.mark.parametrize("value", ["16M", "16", "65535", "2147483648", "-1048575", "1e7", "0xfffff", "1048575.0"])
def test_a_value_that_is_no_plausible_number_of_bytes_is_refused(value: str) -> None:
    with pytest.raises(holdfast.Misuse, match=f"jute_maxbuffer must be .* in bytes, .* not '{value}'"):
        engine_for(f"{URL}?jute_maxbuffer={value}")


@pytest.mark.parametrize("value", [65_536, 2_147_483_647])
def test_the_engine_keeps_its_identity(value: int) -> None:
    assert engine_for(f"{URL}?jute_maxbuffer={value}").identity == engine_for(URL).identity


@pytest.mark.live
@pytest.mark.slow
@pytest.mark.parametrize("buffer_bytes", [65_536, 1_500_000])
def test_the_server_starts_again_after_the_end_of_a_full_session(buffer_bytes: int, tmp_path: Path) -> None:
    names = (f"{number:04d}" + "文" * 160 for number in range(3000))
    leases: list[holdfast.Lease] = []
    with ZooKeeperServer(tmp_path, "", f"-Djute.maxbuffer={buffer_bytes}") as server:
        with holdfast.connect(f"{server.url}?jute_maxbuffer={buffer_bytes}", patience_s=60) as hf:
            with pytest.raises(holdfast.Misuse, match="URL option jute_maxbuffer"):
                leases.extend(hf.lock(name).acquire() for name in names)
            assert len(server.command("dump")) > 2 * buffer_bytes - 30_000
            session_of(hf).close()  # as at a crash, the session ends with all its znodes
        eventually(lambda: b"/holdfast/" not in server.command("dump"))
        server.kill()
        server.start()
        with holdfast.connect(server.url) as hf:
            hf.lock("x").acquire(timeout_s=60).release()
