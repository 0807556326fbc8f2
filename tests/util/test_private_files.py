"""Files of holdfast can be read only by their user, or by the group of their folder, under any umask."""

import contextlib
import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast._commands.leadership.state_file import StateFile, probe
from holdfast.errors import Misuse
from holdfast.lab.history import Writer

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="Windows has no modes")


@contextlib.contextmanager
def umask(mask: int) -> Iterator[None]:
    before = os.umask(mask)
    try:
        yield
    finally:
        os.umask(before)


def modes(folder: Path) -> dict[str, int]:
    """Return the mode of each file, folder and socket in a folder, by its ending."""
    return {path.suffix or path.name: path.lstat().st_mode & 0o7777 for path in folder.rglob("*")}


def use(folder: Path) -> dict[str, int]:
    """Use a lock, a store and a state file in a folder that is missing, and return the modes of all that they made."""
    nodes = [f"sqlite://{folder}/nodes/{name}.node" for name in "abc"]
    with holdfast.connect(f"sqlite://{folder}/locks/x.db") as hf, hf.lock("x"), holdfast.ShardedStore(nodes) as store:
        store.set("key", b"value")
        StateFile(str(folder / "x.state"), 15).say(status="standing by")
        Writer(folder, "x").close()
        return modes(folder)


@pytest.mark.parametrize("mask", [0o000, 0o022, 0o177])
def test_files_are_their_users_own_under_any_umask(tmp_path: Path, mask: int) -> None:
    with umask(mask):
        made = use(tmp_path)
    assert {".db", ".db-wal", ".db-live", ".alive", ".node", ".state", ".jsonl", "locks"} <= made.keys()
    for name, mode in made.items():
        assert mode == (0o700 if name in ("locks", "nodes", ".db-live") else 0o600), name


def test_a_folder_with_the_setgid_bit_shares_files_with_its_group(tmp_path: Path) -> None:
    tmp_path.chmod(0o2770)
    with umask(0o077):
        made = use(tmp_path)
    for name, mode in made.items():
        if name != ".jsonl":  # the history of a test is not shared
            assert mode == (0o2770 if name in ("locks", "nodes", ".db-live") else 0o660), name


def test_a_folder_of_a_group_that_lacks_the_setgid_bit_is_explained(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "x.db").touch()
    monkeypatch.setattr(os, "access", lambda path, mode: Path(path) == tmp_path)
    for mode, explained in ((0o775, True), (0o2775, False), (0o755, False)):
        tmp_path.chmod(mode)
        with holdfast.connect(f"sqlite://{tmp_path}/x.db") as hf, pytest.raises(Misuse, match="cannot be") as refused:
            hf.ping()
        assert ("chmod g+s" in str(refused.value)) is explained


def test_what_root_creates_in_a_users_folder_is_the_users(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As with a ``sudo`` that leaves HOME as it is."""
    given: set[str] = set()

    def chown(path: int | str | Path, user: int, group: int, *, follow_symlinks: bool) -> None:
        assert (user, group) == (tmp_path.stat().st_uid, tmp_path.stat().st_gid)
        assert follow_symlinks == isinstance(path, int)
        given.add(os.readlink(f"/dev/fd/{path}") if isinstance(path, int) else str(path))

    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(os, "chown", chown)
    with holdfast.connect(f"sqlite://{tmp_path}/locks/x.db") as hf, hf.lock("x"):
        made = {path for path in tmp_path.rglob("*") if path.suffix in ("", ".db-live", ".alive")}
    assert len(made) == 3
    assert {str(path) for path in made} <= given
    assert any(path.startswith(f"{tmp_path}/locks/x.db.") for path in given)  # the file, before it got its name


def test_a_state_file_follows_no_link(tmp_path: Path) -> None:
    victim, state = tmp_path / "victim", tmp_path / "lead"
    victim.write_text("precious")
    for link in (state, tmp_path / f"lead.{os.getpid()}"):
        link.symlink_to(victim)
    file = StateFile(str(state), 15)
    file.say(status="leading", serves=True)
    assert victim.read_text() == "precious"
    assert not state.is_symlink()
    assert json.loads(state.read_text())["status"] == "leading"
    assert probe(str(state), "leading") == (True, "leading")
    file.remove()
    assert sorted(path.name for path in tmp_path.iterdir()) == [f"lead.{os.getpid()}", "victim"]
