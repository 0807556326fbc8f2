"""The doctor checks the folder in HOLDFAST_LIVENESS_DIR, and leaves it as it is."""

import json
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

import holdfast
from holdfast.doctor import liveness
from holdfast.errors import Unsupported


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOLDFAST_LIVENESS_DIR", str(tmp_path / "liveness"))
    return tmp_path / "liveness"


def told(severity: str) -> str:
    (finding,) = liveness.judge("redis")
    assert finding.severity == severity
    return finding.what


@pytest.mark.skipif(sys.platform != "linux", reason="needs the setgid bit")
@pytest.mark.parametrize(
    ("mode", "severity", "words"),
    [(0o770, "fine", "one user"), (0o2770, "fine", "its group"), (0o1777, "note", "every user")],
)
def test_it_says_who_shares_the_folder(folder: Path, mode: int, severity: str, words: str) -> None:
    folder.mkdir()
    folder.chmod(mode)
    assert words in told(severity)


def test_a_file_and_a_relative_path_are_noted(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folder.touch()
    assert "is not a folder" in told("note")
    monkeypatch.chdir(folder.parent)
    monkeypatch.setenv("HOLDFAST_LIVENESS_DIR", "run")
    assert "relative" in told("note")


@pytest.mark.parametrize(
    ("function", "stand_in", "words"),
    [
        ("os.access", Mock(return_value=False), "read and write"),
        ("shutil.disk_usage", Mock(return_value=Mock(free=0)), "is full"),
        ("holdfast.doctor.liveness.refuse_network", Mock(side_effect=Unsupported("type nfs")), "type nfs"),
    ],
)
def test_an_unfit_file_system_is_noted(function: str, stand_in: Mock, words: str) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(function, stand_in)
        assert words in told("note")


def test_nothing_is_said_where_no_folder_is_used(monkeypatch: pytest.MonkeyPatch) -> None:
    assert liveness.judge("sqlite") == []
    monkeypatch.setenv("HOLDFAST_LIVENESS_DIR", "")
    assert liveness.judge("redis") == []


@pytest.mark.live
def test_the_verb_reports_a_missing_folder_without_making_it(postgres_url: str, folder: Path) -> None:
    with holdfast.connect(postgres_url, liveness_dir="") as hf:  # the doctor opens a client only on an engine in use
        hf.lock("x").acquire().release()
    command = [sys.executable, "-m", "holdfast", "doctor", postgres_url, "--for", "0.01", "--json"]
    findings = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=False).stdout)["findings"]
    assert [finding["severity"] for finding in findings if finding["check"] == "liveness dir"] == ["fine"]
    assert not folder.exists()
