"""Run the code blocks of a page as a reader would. tests/docs/test_docs.py says which blocks run."""

import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.support.pages import blocks, commands, runs_anywhere

PATIENCE_S = 120.0


def run_page(page: Path, url: str, folder: Path) -> None:
    """Run the examples of ``page`` in ``folder``, with ``url`` as HOLDFAST_URL. Fails if one of them fails."""
    found = blocks(page)
    files = {block.file: block.text for block in found if block.file}
    for name, text in files.items():
        (folder / name).write_text(text)
    shell = [block for block in found if block.kind == "sh" and block.wanted and runs_anywhere(block.text, set(files))]
    called = {word for block in shell for words in commands(block.text) for word in words}
    python = [block.text for block in found if block.kind == "python" and block.wanted and block.file not in called]

    def run(name: str, texts: list[str], *command: str) -> None:
        if not texts:
            return
        (folder / name).write_text("\n".join(texts))
        with subprocess.Popen(
            [*command, name],
            env={
                **os.environ,
                "HOLDFAST_URL": url,
                "HOME": str(folder),  # for the pages that use sqlite://
                "XDG_STATE_HOME": str(folder / "state"),
                "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
                "PYTEST_ADDOPTS": "",
                "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            },
            cwd=folder,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        ) as process:
            try:
                said, _ = process.communicate(timeout=PATIENCE_S)
            except BaseException:
                os.killpg(process.pid, signal.SIGKILL)  # with all that the page started
                raise
        assert process.returncode == 0, f"{name}, made of the blocks of {page}, failed:\n{said[-9000:]}"

    prompts = [text for text in python if ">>> " in text]
    script = [text for text in python if text not in prompts]
    run("prompts.txt", prompts, sys.executable, "-m", "doctest")
    if any("def test_" in text for text in script):
        run("test_page.py", script, sys.executable, "-m", "pytest", "-q", "-W", "error", "-p", "holdfast.testing")
    else:
        run("page.py", script, sys.executable)
    run("page.sh", [block.text for block in shell], "sh", "-eu")
