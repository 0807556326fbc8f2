"""A URL from a file is read again after a refused login, and only its credentials may change."""

import copy
import os
import pickle
from pathlib import Path

import pytest

from holdfast._transport.credentials import Credentials
from holdfast._util.secret_url import FileUrl
from holdfast.engines import read_url

FIRST = "redis://app:first@host/0?client_name=a@b"


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "url").write_text(FIRST + "\n")
    return tmp_path / "url"


def credentials_in(file: Path | str) -> Credentials[str]:
    return Credentials(read_url(f"file:{file}"), lambda url: url)


@pytest.mark.parametrize(
    "second",
    [
        "redis://app:second@host/0?client_name=a@b",
        "redis://other:se%40cond@host/0?client_name=a@b",
        "redis://host/0?password=second&client_name=a@b",
    ],
)
def test_each_caller_that_was_refused_gets_the_new_login(file: Path, second: str) -> None:
    credentials = credentials_in(file)
    assert not credentials.refresh(FIRST)
    file.write_text(second)
    assert credentials.current == FIRST
    assert credentials.refresh(FIRST)
    assert credentials.refresh(FIRST)
    assert credentials.current == second
    assert not credentials.refresh(second)


@pytest.mark.parametrize(
    "second",
    [
        "redis://app:second@other/0?client_name=a@b",
        "redis://app:second@host/1?client_name=a@b",
        "rediss://app:second@host/0?client_name=a@b",
        "redis://app:second@host/0?client_name=a@b&db=1",
        "redis://app:second",
        "",
    ],
)
def test_any_other_change_is_ignored_with_one_warning(
    file: Path, second: str, caplog: pytest.LogCaptureFixture
) -> None:
    credentials = credentials_in(file)
    file.write_text(second)
    assert not credentials.refresh(FIRST)
    assert not credentials.refresh(FIRST)
    (warning,) = caplog.messages
    assert str(file) in warning
    assert "second" not in warning


@pytest.mark.skipif(os.name != "posix", reason="needs symbolic links")
def test_a_replaced_link_is_followed_from_another_folder(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    link = file.with_name("link")
    link.symlink_to(file)
    monkeypatch.chdir(file.parent)
    credentials = credentials_in("link")
    monkeypatch.chdir(file.parent.parent)
    file.with_name("new").write_text(FIRST.replace("first", "second"))
    link.unlink()
    link.symlink_to("new")
    assert credentials.refresh(FIRST)


@pytest.mark.skipif(os.name != "posix", reason="needs named pipes")
def test_a_pipe_is_not_waited_for(file: Path) -> None:
    credentials = credentials_in(file)
    file.unlink()
    os.mkfifo(file)
    assert not credentials.refresh(FIRST)


def test_a_copy_knows_its_file_and_does_not_need_it(file: Path) -> None:
    url = read_url(f"file:{file}")
    file.unlink()
    for made in (pickle.loads(pickle.dumps(url)), copy.copy(url), copy.deepcopy(url), read_url(url)):
        assert isinstance(made, FileUrl)
        assert (made.reveal(), made.path) == (FIRST, str(file))
        assert "first" not in repr(made)
