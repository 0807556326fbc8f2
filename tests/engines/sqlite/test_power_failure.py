"""With ``synchronous=full``, all that was confirmed is on the disk."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import holdfast
from holdfast.doctor.sqlite import synchronous
from holdfast.engines.sqlite import clock
from holdfast.engines.sqlite.engine import SqliteEngine
from holdfast.engines.sqlite.health import read_facts
from holdfast.engines.sqlite.process import in_transaction

DISK = r"""
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int fsync(int file) {
    char link[64], path[4096] = "", target[8192], block[65536];
    sprintf(link, "/proc/self/fd/%d", file);
    readlink(link, path, sizeof path - 1);
    sprintf(target, "%s%s", getenv("DISK"), strrchr(path, '/'));
    int copy = open(target, O_WRONLY | O_CREAT | O_TRUNC, 0600);
    for (ssize_t at = 0, size; (size = pread(file, block, sizeof block, at)) > 0; at += size)
        write(copy, block, size);
    close(copy);
    /* The sync of the folder makes the deletion of the first journal last. */
    if (!faccessat(file, "holdfast.db", F_OK, 0) && faccessat(file, "holdfast.db-journal", F_OK, 0)) {
        sprintf(target, "%s/holdfast.db-journal", getenv("DISK"));
        unlink(target);
    }
    return 0;
}

int fdatasync(int file) { return fsync(file); }
"""
"""A library that copies each synced file into the folder $DISK, which so has only what a power failure must leave."""

PROGRAM = """
import os, sys, holdfast
from holdfast.engines.sqlite import clock

clock.now = lambda: 5000.0
hf = holdfast.connect(sys.argv[1])
lease = hf.lock("account").acquire()
hf.cell("account").open(lease).set("balance", b"7")
hf.once("payment", keep_s=3600).call(lambda: "first")
os._exit(0)
"""


@pytest.mark.skipif(sys.platform != "linux" or not shutil.which("cc"), reason="needs Linux and a C compiler")
@pytest.mark.parametrize(
    ("option", "uptime_s", "is_kept"),
    [("?synchronous=full", 20.0, True), ("?synchronous=FULL", 6000.0, True), ("", 20.0, False)],
)
def test_cells_and_records_survive_a_power_failure_only_with_full_syncs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, option: str, uptime_s: float, is_kept: bool
) -> None:
    disk = tmp_path / "disk"
    disk.mkdir()
    library = tmp_path / "disk.so"
    subprocess.run(["cc", "-w", "-shared", "-fPIC", "-xc", "-", "-o", library], input=DISK.encode(), check=True)
    variables = {"LD_PRELOAD": str(library), "DISK": str(disk), "XDG_STATE_HOME": str(tmp_path / "state")}
    subprocess.run([sys.executable, "-c", PROGRAM, f"sqlite://{option}"], env=os.environ | variables, check=True)
    assert (disk / "state").exists() is is_kept, "the new folder above the file's own is synced too"

    monkeypatch.setattr(clock, "boot_id", lambda: "the next boot")
    monkeypatch.setattr(clock, "now", lambda: uptime_s)
    with holdfast.connect(f"sqlite://{disk}/holdfast.db") as hf:
        hf.lock("account").acquire(timeout_s=0).release()
        assert hf.cell("account").read().entries == ({"balance": b"7"} if is_kept else {})
        assert hf.once("payment", keep_s=3600).call(lambda: "second") == ("first" if is_kept else "second")


@pytest.mark.parametrize("syncs", [True, False])
def test_an_event_loop_never_waits_for_the_sync_of_a_call(tmp_path: Path, syncs: bool) -> None:
    async def threads_of_calls() -> list[int | Exception]:
        link = SqliteEngine(tmp_path / "locks.db", syncs=syncs).async_link()
        request = in_transaction("put", lambda tx: threading.get_ident())
        try:
            await link.call(request, 30.0)  # opens the file
            return [await link.call(request, 30.0), *await link.call_many([request], 30.0)]
        finally:
            await link.close()

    assert (threading.get_ident() not in asyncio.run(threads_of_calls())) is syncs


@pytest.mark.parametrize("query", ["synchronous=off", "synchronous=", "sync=full", "synchronous=full&timeout=1"])
def test_a_wrong_option_is_refused(tmp_path: Path, query: str) -> None:
    with pytest.raises(holdfast.Misuse, match="synchronous"):
        holdfast.connect(f"sqlite://{tmp_path}/locks.db?{query}")


@pytest.mark.parametrize("syncs", [True, False])
def test_the_doctor_warns_of_a_power_failure_only_without_the_option(tmp_path: Path, syncs: bool) -> None:
    (node,) = read_facts(SqliteEngine(tmp_path / "locks.db", syncs=syncs), 1.0, 0.0).nodes
    assert ("power failure" not in repr(synchronous(node))) is syncs
