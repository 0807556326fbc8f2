"""The example that moves cells and checkpoints leaves a new engine on which the same program goes on."""

import subprocess
import sys

import pytest

import holdfast
from tests.support import ROOT

pytestmark = pytest.mark.live

ENTRIES = {f"key {number}": b"%d" % number for number in range(30)}
CHECKPOINTS = {0: b"7", 1: b"", 2: None, 3: b"\xff"}
EVERYTHING = ("--cell", "offset", "guard", "--partitions", "log", "4")


def on_each_partition(hf, step):
    results = {}
    with hf.partitions("log", len(CHECKPOINTS)).join() as share:
        events = share.events(timeout_s=60)
        for _ in CHECKPOINTS:
            lease = next(events).lease
            results[lease.partition] = step(lease)
    return results


@pytest.fixture
def old(tmp_path):
    def save(lease):
        if CHECKPOINTS[lease.partition] is not None:
            lease.save(CHECKPOINTS[lease.partition])

    url = f"sqlite:///{tmp_path}/old.db"
    with holdfast.connect(url) as hf:
        with hf.lock("guard") as lease:
            hf.cell("offset").open(lease).put(b"41", [holdfast.Change(*entry) for entry in ENTRIES.items()])
        on_each_partition(hf, save)
    return url


@pytest.fixture
def new(redis_url):
    return redis_url


def move(*arguments):
    command = [sys.executable, "-B", ROOT / "examples" / "move_engine.py", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def test_the_program_goes_on_with_its_cells_and_checkpoints_even_after_a_second_move(old, new):
    for _ in range(2):
        moved = move(old, new, *EVERYTHING)
        assert moved.returncode == 0, moved.stderr
    with holdfast.connect(new) as hf:
        assert on_each_partition(hf, lambda lease: lease.load()) == CHECKPOINTS
        with hf.lock("guard") as lease:
            cell = hf.cell("offset").open(lease)
            assert (cell.value, cell.entries()) == (b"41", ENTRIES)


def test_a_move_overwrites_no_progress_on_the_new_engine(old, new):
    with holdfast.connect(new) as hf:
        on_each_partition(hf, lambda lease: lease.save(b"later"))
        with hf.lock("guard") as lease:
            hf.cell("offset").open(lease).put(b"42")
        assert "has other data" in move(old, new, *EVERYTHING[:3]).stderr
        assert "has another checkpoint" in move(old, new, *EVERYTHING[3:]).stderr
        assert set(on_each_partition(hf, lambda lease: lease.load()).values()) == {b"later"}
        assert hf.cell("offset").read().value == b"42"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--cell", "offset", "offset"), "protected by lock:guard"),
        (("--cell", "ofset", "guard"), "no cell 'ofset'"),
        (("--partitions", "log", "3"), "no set 'log' of 3"),
        (("--partitions", "lgo", "4"), "no set 'lgo' of 4"),
    ],
)
def test_a_wrong_name_or_count_is_refused_before_anything_is_copied(old, new, arguments, message):
    moved = move(old, new, *arguments)
    assert moved.returncode == 1
    assert message in moved.stderr
    with holdfast.connect(new) as hf:
        assert [hf.cell(name).read().version for name in ("offset", "partition:log/0")] == [0, 0]


def test_checkpoints_do_not_move_while_a_member_still_runs(old, new):
    with holdfast.connect(old) as hf, hf.partitions("log", 4).join():
        assert "has members on the old engine" in move(old, new, *EVERYTHING[3:]).stderr
