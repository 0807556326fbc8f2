"""The URL option ``jute_maxbuffer`` moves every limit that depends on the servers' buffer."""

import base64
import random
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

import holdfast
from holdfast.core.locks.options import MAX_PAYLOAD
from holdfast.core.once import results
from holdfast.engines import engine_for
from holdfast.engines.zookeeper.records import RecordStore
from holdfast.lab.servers import eventually
from holdfast.lab.servers.zookeeper import ZooKeeperServer
from holdfast.model import MAX_NAME_BYTES, Change
from tests.support.zookeeper_live import session_of

URL = "zookeeper://127.0.0.1:1/app"
LONGEST_NAME = "%" * MAX_NAME_BYTES
"""Each of its bytes takes three in a path."""


@pytest.mark.parametrize("value", ["16M", "16", "65535", "2147483648", "-1048575", "1e7", "0xfffff", "1048575.0"])
def test_a_value_that_is_no_plausible_number_of_bytes_is_refused(value: str) -> None:
    with pytest.raises(holdfast.Misuse, match=f"jute_maxbuffer must be .* in bytes, .* not '{value}'"):
        engine_for(f"{URL}?jute_maxbuffer={value}")


@pytest.mark.parametrize("value", [65_536, 2_147_483_647])
def test_the_engine_keeps_its_identity(value: int) -> None:
    assert engine_for(f"{URL}?jute_maxbuffer={value}").identity == engine_for(URL).identity


@pytest.mark.parametrize(
    ("buffer_bytes", "value_bytes"),
    [(65_536, 51_264), (600_000, 500_000), (1_048_575, 500_000), (4_194_300, 2_000_000)],
)
def test_the_largest_value_follows_the_buffer(buffer_bytes: int, value_bytes: int) -> None:
    assert engine_for(f"{URL}?jute_maxbuffer={buffer_bytes}").capabilities.max_value_bytes == value_bytes


@pytest.fixture(scope="module", params=[65_536, 4_000_000])
def buffer_bytes(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture(scope="module")
def server(buffer_bytes: int, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ZooKeeperServer]:
    with ZooKeeperServer(tmp_path_factory.mktemp("buffer"), "", f"-Djute.maxbuffer={buffer_bytes}") as server:
        yield server


@pytest.fixture
def hf(server: ZooKeeperServer, buffer_bytes: int) -> Iterator[holdfast.Client]:
    """A client of a server with a small or a large buffer. The test fails if that server refuses a request's size."""
    log = server.folder / "log"
    hang_ups = log.read_text().count("Len error")
    with holdfast.connect(f"{server.new_url()}?jute_maxbuffer={buffer_bytes}", patience_s=60) as client:
        yield client
    assert log.read_text().count("Len error") == hang_ups


@pytest.mark.live
def test_the_largest_value_and_entry_fit_and_larger_ones_are_refused(hf: holdfast.Client) -> None:
    value = random.randbytes(hf.capabilities.max_value_bytes)
    with hf.lock("writer").acquire() as lease:
        cell = hf.cell(LONGEST_NAME).open(lease)
        cell.put(value)
        cell.put(changes=[Change(LONGEST_NAME, value)])
        for larger in ({"value": value + b"x"}, {"changes": [Change("key", value + b"x")]}):
            with pytest.raises(holdfast.Misuse, match=f"at most {len(value)} bytes"):
                cell.put(**larger)
    stored = hf.cell(LONGEST_NAME).read()
    assert (stored.value, stored.entries) == (value, {LONGEST_NAME: value})


@pytest.mark.live
def test_a_put_can_nearly_fill_the_buffer_but_not_exceed_it(hf: holdfast.Client, buffer_bytes: int) -> None:
    def changes(total_bytes: int) -> list[Change]:
        return [Change(key, bytes(total_bytes // 4)) for key in "abcd"]

    with hf.lock("writer").acquire() as lease:
        cell = hf.cell("state").open(lease)
        cell.put(changes=changes(buffer_bytes - 10_000))
        with pytest.raises(holdfast.Misuse, match=f"at most {buffer_bytes - 8575:,}.*several puts.*jute_maxbuffer"):
            cell.put(changes=changes(buffer_bytes))


@pytest.mark.live
def test_a_cell_whose_names_exceed_a_small_buffer_is_read_and_dropped(hf: holdfast.Client) -> None:
    keys = [f"{number:03d}{LONGEST_NAME[3:]}" for number in range(100)]
    with hf.lock("writer").acquire() as lease:
        cell = hf.cell("state").open(lease)
        for start in range(0, len(keys), 20):
            cell.put(changes=[Change(key, b"x") for key in keys[start : start + 20]])
    assert sorted(hf.cell("state").read().entries) == keys
    assert hf.cell("state").drop()
    assert not hf.cell("state").read().entries


@pytest.mark.live
def test_the_largest_payload_fits_with_the_longest_names(hf: holdfast.Client) -> None:
    payload = random.randbytes(MAX_PAYLOAD)
    lock = hf.lock(LONGEST_NAME, payload=payload)
    with lock:
        assert [holder.payload for holder in lock.holders()] == [payload]


@pytest.mark.live
def test_the_largest_result_is_kept_and_a_larger_one_is_left_out(hf: holdfast.Client) -> None:
    serializer = SimpleNamespace(dumps=bytes, loads=bytes)
    result = random.randbytes(results.most_bytes(hf.capabilities))
    largest = hf.once("k" * 400, serializer=serializer)
    assert largest.call(lambda: result) == largest.call(bytes) == result
    larger = hf.once("larger", serializer=serializer)
    larger.call(lambda: result + b"x")
    with pytest.raises(holdfast.NoResult):
        larger.call(bytes)


@pytest.mark.live
def test_a_record_is_limited_by_its_compressed_size(hf: holdfast.Client, buffer_bytes: int) -> None:
    hf.lock("x").acquire().release()
    store = RecordStore(session_of(hf))
    assert store.most_bytes >= max(1_000_000, 0.95 * buffer_bytes)
    assert store.write("plain", "x" * store.most_bytes, None, 60)
    with pytest.raises(holdfast.Misuse, match=r"the record noise has .* jute_maxbuffer"):
        store.write("noise", base64.b64encode(random.randbytes(buffer_bytes)).decode(), None, 60)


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
