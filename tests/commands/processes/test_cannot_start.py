"""Why a command could not be started, and what to do: as users of scripts meet it."""

import os
import subprocess
from pathlib import Path

import pytest

from holdfast._commands.processes.cannot_start import CannotStart

pytestmark = pytest.mark.skipif(os.name == "nt", reason="the scripts here are a Unix's")


@pytest.mark.parametrize(
    ("contents", "mode", "command", "code", "says"),
    [
        ("", 0o755, "gone", 127, "command not found"),
        ("", 0o755, "./gone", 127, "there is no such file"),
        (
            "#!/bin/sh\n",
            0o755,
            "mine",
            127,
            "command not found; to run the file of that name in the current folder, write ./mine",
        ),
        ("#!/bin/sh\n", 0o755, "touch x", 127, "to run this as a shell command, write: sh -c 'touch x'"),
        ("#!/bin/sh\n", 0o644, "./mine", 126, "Permission denied"),
        ("echo hi\n", 0o755, "./mine", 126, "a script needs a first line such as #!/bin/sh"),
        ("#!/no/such/shell\n", 0o755, "./mine", 126, "a program that does not exist: '#!/no/such/shell'"),
        ("#!/bin/sh\r\necho hi\r\n", 0o755, "./mine", 126, r"a program that does not exist: '#!/bin/sh\r'"),
    ],
)
def test_a_command_that_cannot_be_started_says_why(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, contents: str, mode: int, command: str, code: int, says: str
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mine").write_text(contents, newline="")
    (tmp_path / "mine").chmod(mode)
    with pytest.raises(OSError) as refused:  # noqa: PT011
        subprocess.run([command], check=False, stdin=subprocess.DEVNULL, timeout=50)
    error = CannotStart(command, refused.value)
    assert (error.code, str(error).startswith(f"cannot run {command!r}: ")) == (code, True)
    assert str(error).endswith(says)
