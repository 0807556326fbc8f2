"""Libraries that freeze the time of tests change no timeout, renewal or lease."""

import contextlib
import re
import subprocess
import sys
from pathlib import Path

import pytest

import holdfast
from holdfast import AcquireTimeout, LeaseLost
from holdfast.lab.servers import eventually

ROOT = Path(holdfast.__file__).parent
MEASURES = ("lab/", "_commands/choose/", "doctor/")
"""Folders that measure, and where nothing waits for a lock."""


def test_only_one_module_takes_the_time_from_where_such_libraries_replace_it() -> None:
    for file in ROOT.rglob("*.py"):
        if not file.relative_to(ROOT).as_posix().startswith((*MEASURES, "_util/clock.py")):
            found = re.findall(
                r"^[^#`]*\b(?:time\.(?:time|monotonic)\b|from time import .*)", file.read_text(), re.MULTILINE
            )
            assert not found, f"{file}: use holdfast._util.clock instead of {found}"


@pytest.mark.parametrize("engine", ["memory", "sqlite"])
def test_a_frozen_clock_stops_no_renewal_ends_no_lease_and_delays_no_timeout(
    engine: str, request: pytest.FixtureRequest
) -> None:
    freezegun = pytest.importorskip("freezegun")
    url = "memory://frozen" if engine == "memory" else request.getfixturevalue("sqlite_url")
    events: list[str] = []

    with (
        # If another test has imported kubernetes, freezegun would load its lazy modules, fail, and leave time frozen.
        freezegun.freeze_time("2020-02-02", ignore=["kubernetes"]) as frozen,
        holdfast.connect(url, hooks=[lambda event: events.append(event.kind)]) as hf,
        holdfast.connect(url) as other,
        hf.lock("x", ttl_s=600) as lease,
    ):
        frozen.tick(3600)
        assert lease.is_held
        with pytest.raises(AcquireTimeout):
            other.lock("x").acquire(timeout_s=0.01)
        expires = hf.lock("y", ttl_s=0.1, renew=False).acquire()
        assert other.lock("y").acquire().token > expires.token
        while "renewed" not in events:  # a busy machine may lose such a short lease
            with contextlib.suppress(LeaseLost), hf.lock("z", ttl_s=0.3) as short:
                eventually(lambda: "renewed" in events or not short.is_held)


def test_a_client_that_is_imported_while_time_stands_still_has_a_clock_that_moves() -> None:
    pytest.importorskip("freezegun")
    code = """if True:
        import freezegun
        with freezegun.freeze_time("2020-02-02"):
            import holdfast
            with holdfast.connect("memory://x") as hf, holdfast.connect("memory://x") as other, hf.lock("x"):
                try:
                    other.lock("x").acquire(timeout_s=0.01)
                except holdfast.AcquireTimeout:
                    print("in time")
        """
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "in time\n"
