"""Several processes share locks, on both APIs. These tests need no signal, fork or shell of POSIX."""

import contextlib
import os
import signal
import socket
import threading
import types
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast.engines.sqlite import signals
from holdfast.engines.sqlite.engine import SqliteEngine, default_path, default_url
from holdfast.engines.sqlite.file import is_windows_share
from holdfast.integrations.django.memory import url_of
from holdfast.lab.servers import eventually
from holdfast.model import ADMITTED, Signal
from tests.support.observer import Observer
from tests.support.peer import Peer

on_each_engine = pytest.mark.parametrize("url", ["sqlite", "redis", "postgres"], indirect=True)
type StartPeer = Callable[..., Peer]


@pytest.mark.live
@on_each_engine
def test_a_lock_and_its_cell_pass_to_the_process_that_waits(
    url: str, connect: Callable[..., Any], start_peer: StartPeer, observer: Callable[[str], Observer]
) -> None:
    hf = connect(url)
    peer = start_peer(url)
    peer.do("pid")  # its start may take longer than `eventually` waits
    queue = observer(url)
    lease = hf.lock("x", ttl_s=600).acquire()
    hf.cell("note").open(lease).put(b"first")
    peer.order("acquire", "x", 600)
    eventually(lambda: len(queue.claims("x")) == 2)
    lease.release()
    assert peer.answer() > lease.token
    assert peer.do("open", "note") == "first"
    peer.do("release")


@pytest.mark.live
def test_a_liveness_dir_frees_the_lock_of_a_killed_holder(
    redis_url: str, connect: Callable[..., Any], start_peer: StartPeer, tmp_path: Path
) -> None:
    name = "line\r\n\x1a"  # Windows would change these in a file that is opened as text
    peer = start_peer(redis_url, liveness_dir=str(tmp_path))
    peer.do("acquire", name, 600)
    lock = connect(redis_url, liveness_dir=tmp_path).lock(name)
    assert lock.try_acquire() is None
    peer.process.kill()
    lock.acquire(timeout_s=100).release()


@pytest.mark.live
@on_each_engine
def test_the_lock_of_a_killed_holder_passes_on(url: str, connect: Callable[..., Any], start_peer: StartPeer) -> None:
    peer = start_peer(url)
    # SQLite notices the death itself. On a server, the lease has to run out.
    token = peer.do("acquire", "x", 600 if url.startswith("sqlite") else 2)
    peer.process.kill()
    lease = connect(url).lock("x").acquire(timeout_s=100)
    assert lease.token > token
    lease.release()


@pytest.mark.live
@on_each_engine
def test_ctrl_c_ends_a_wait_and_leaves_no_claim(url: str, observer: Callable[[str], Observer]) -> None:
    """On Windows, Ctrl-C wakes no thread that waits for a mutex or a socket. Nor does a signal to another thread."""
    queue = observer(url)

    def press_ctrl_c() -> None:
        eventually(lambda: len(queue.claims("x")) == 2)
        signal.raise_signal(signal.SIGINT)

    with holdfast.connect(url) as holder, holdfast.connect(url) as hf:
        holder.lock("x", ttl_s=600).acquire().detach()
        keyboard = threading.Thread(target=press_ctrl_c)
        with pytest.raises(KeyboardInterrupt):  # noqa: PT012
            keyboard.start()
            hf.lock("x", ttl_s=600).acquire()
        keyboard.join()
        eventually(lambda: len(queue.claims("x")) == 1)


def test_the_default_url_names_the_default_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for variable in ("LOCALAPPDATA", "XDG_STATE_HOME", "HOME"):
        monkeypatch.setenv(variable, str(tmp_path / "Zoë 100%"))
    assert default_path().is_relative_to(tmp_path)
    assert SqliteEngine.from_url(default_url()).path == default_path()
    with holdfast.connect("sqlite://") as hf, hf.lock("x"):
        assert default_path().is_file()


def test_a_store_keeps_its_nodes_in_the_files_that_their_urls_name(tmp_path: Path) -> None:
    files = [tmp_path / f"{name}.db" for name in "abc"]
    with holdfast.ShardedStore([f"sqlite:///{file}" for file in files], within_s=100) as store:
        store.set("key", b"value")
    assert sum(file.is_file() for file in files) >= 2  # a write needs no more


def test_waiting_for_nodes_is_no_error_while_none_is_connected() -> None:
    # A test of the APIs reloads these modules, and breaks later tests if only some of them were loaded.
    from holdfast._transport.redis.nodes.connections import NodeConnections

    group: Any = types.SimpleNamespace(generations={})
    with contextlib.closing(NodeConnections(group)) as connections:
        assert connections.receive(0.0) == []


def test_the_url_of_a_django_cache_in_memory_names_a_file_in_its_folder() -> None:
    assert SqliteEngine.from_url(url_of("memory://pages")).path.parent.is_dir()


@pytest.mark.parametrize(
    ("path", "is_share"),
    [(r"\\host\share\x.db", True), (r"\\?\UNC\host\share\x.db", True), (r"\\?\C:\x.db", False), (r"C:\x.db", False)],
)
def test_only_a_path_on_another_machine_is_a_share(path: str, is_share: bool) -> None:
    assert is_windows_share(path) is is_share


def test_a_signal_arrives_after_another_found_no_receiver(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Windows may fail a later ``sendto`` of the same socket, which neither Wine nor Linux does."""

    class Reset(socket.socket):
        def sendto(self, *arguments: Any) -> int:
            raise ConnectionResetError

    monkeypatch.setattr(signals, "UNIX", False)
    sender, port = (signals.SignalSocket(tmp_path, inbox, 0o600) for inbox in "ab")
    sender._sender.close()
    sender._sender = Reset(socket.AF_INET, socket.SOCK_DGRAM)
    with port.bind() as receiver:
        assert sender.send("b", [Signal(ADMITTED, "claim")])
        receiver.settimeout(60)
        assert port.read(receiver.recv(1000)) == [Signal(ADMITTED, "claim")]
    sender.close()
    port.close()


if os.name == "nt":

    def test_a_second_renewer_is_refused(sqlite_url: str) -> None:
        with pytest.raises(holdfast.Unsupported), holdfast.connect(sqlite_url, renewer="process") as hf, hf.lock("x"):
            pass
