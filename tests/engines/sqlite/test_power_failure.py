"""Confirmed writes to cells and records of `once` are on the disk. With ``synchronous=full``, so are locks."""

import asyncio
import errno
import os
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

import holdfast
import holdfast.aio
from holdfast.engines.sqlite import clock, database
from holdfast.engines.sqlite.engine import SqliteEngine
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
cell = hf.cell("account").open(hf.lock("account").acquire())
payment = hf.once("payment", keep_s=3600)
exec(sys.argv[2])
os._exit(0)
"""


def balance(hf: holdfast.Client) -> object:
    return hf.cell("account").read().entries.get("balance")


def payment(hf: holdfast.Client) -> object:
    try:
        return hf.once("payment", keep_s=3600, at_most_once=True).call(lambda: "second")
    except holdfast.NoResult:
        return "begun"


def is_export_free(hf: holdfast.Client) -> object:
    return hf.lock("export").try_acquire() is not None


SET = "cell.set('balance', b'7')"
PAY = "payment.call(lambda: 'first')"
DETACH = "hf.lock('export', ttl_s=3600).acquire().detach()"


@pytest.fixture(scope="module")
def library(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if sys.platform != "linux" or not shutil.which("cc"):
        pytest.skip("needs Linux and a C compiler")
    path = tmp_path_factory.mktemp("library") / "disk.so"
    subprocess.run(["cc", "-w", "-shared", "-fPIC", "-xc", "-", "-o", path], input=DISK.encode(), check=True)
    return path


# Each program ends with the write in question, since a later sync would save that write too.
@pytest.mark.parametrize(
    ("option", "steps", "read", "expected"),
    [
        pytest.param("", SET, balance, b"7", id="cell"),
        pytest.param("", f"{SET}; hf.cell('account').drop()", balance, None, id="drop"),
        pytest.param("", PAY, payment, "first", id="record"),
        pytest.param("", f"{PAY}; payment.forget()", payment, "second", id="forget"),
        pytest.param(
            "", "hf.once('payment', at_most_once=True).call(lambda: os._exit(0))", payment, "begun", id="begun"
        ),
        pytest.param("?synchronous=FULL", PAY, payment, "first", id="record, full"),
        pytest.param("?synchronous=full", DETACH, is_export_free, False, id="lease, full"),
    ],
)
def test_a_confirmed_write_survives_a_power_failure(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    library: Path,
    option: str,
    steps: str,
    read: Callable[[holdfast.Client], object],
    expected: object,
) -> None:
    disk = tmp_path / "disk"
    disk.mkdir()
    variables = {"LD_PRELOAD": str(library), "DISK": str(disk), "XDG_STATE_HOME": str(tmp_path / "state")}
    command = [sys.executable, "-c", PROGRAM, f"sqlite://{option}", steps]
    subprocess.run(command, env=os.environ | variables, check=True)
    assert (disk / "state").exists(), "the new folder above the file's own is synced too"
    # By its lock file, the next client sees that the program has died, and removes what it had not detached.
    (disk / "holdfast.db-live").mkdir()
    for path in (tmp_path / "state/holdfast/holdfast.db-live").iterdir():
        if path.is_file():
            shutil.copy(path, disk / "holdfast.db-live")

    monkeypatch.setattr(clock, "boot_id", lambda: "the next boot")
    monkeypatch.setattr(clock, "now", lambda: 5020.0 if option else 20.0)
    with holdfast.connect(f"sqlite://{disk}/holdfast.db") as hf:
        hf.lock("account").acquire(timeout_s=0).release()
        assert read(hf) == expected


@pytest.fixture
def syncing_threads(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The thread of each sync of the log."""
    threads: list[int] = []
    monkeypatch.setattr(database, "sync_file", lambda path: threads.append(threading.get_ident()))
    return threads


def test_locks_and_reads_need_no_sync_and_a_record_needs_one(tmp_path: Path, syncing_threads: list[int]) -> None:
    with holdfast.connect(f"sqlite://{tmp_path}/locks.db") as hf:
        with hf.lock("account") as lease:
            hf.cell("account").open(lease)
        hf.lock("export").acquire().detach()
        hf.cell("account").read()
        assert not syncing_threads
        for _ in range(2):
            hf.once("payment").call(lambda: "first")
        assert len(syncing_threads) == 1


def test_a_task_waits_for_its_syncs_but_its_event_loop_does_not(tmp_path: Path, syncing_threads: list[int]) -> None:
    async def main() -> None:
        async with holdfast.aio.connect(f"sqlite://{tmp_path}/locks.db") as hf, hf.lock("account") as lease:
            cell = await hf.cell("account").open(lease)
            await cell.put(b"7")
            assert len(syncing_threads) == 1
            await cell.put(bytes(1 << 19))
            assert len(syncing_threads) == 2
            await hf.once("payment", same_arguments=False).call(asyncio.sleep, 0)
            assert len(syncing_threads) == 3

    asyncio.run(main())
    assert threading.get_ident() not in syncing_threads


def test_a_lock_does_not_wait_for_the_sync_of_a_cell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    url = f"sqlite://{tmp_path}/locks.db"
    with holdfast.connect(url) as hf, holdfast.connect(url) as other, hf.lock("account") as lease:
        taken: list[bool] = []
        monkeypatch.setattr(database, "sync_file", lambda path: taken.append(bool(is_export_free(other))))
        hf.cell("account").open(lease).put(b"7")
        assert taken == [True]


def test_a_write_whose_sync_has_failed_is_synced_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    attempts: list[str] = []

    def fail_once(path: str) -> None:
        attempts.append(path)
        if len(attempts) == 1:
            raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(database, "sync_file", fail_once)
    with holdfast.connect(f"sqlite://{tmp_path}/locks.db") as hf, hf.lock("account") as lease:
        cell = hf.cell("account").open(lease)
        version = hf.cell("account").read().version
        cell.put(b"7")
        assert len(attempts) == 2
        assert hf.cell("account").read().version == version + 1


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
