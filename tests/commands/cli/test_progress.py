"""The progress bar, which only some terminals can show."""

import contextlib
import io
import os
from types import SimpleNamespace

import pytest

from holdfast._commands.cli.progress import BarKeeper, progress_bar
from holdfast._commands.jobs.printing import OutputPrinter


class Stream(io.StringIO):
    def __init__(self, is_terminal: bool) -> None:
        super().__init__()
        self.is_terminal = is_terminal

    def isatty(self) -> bool:
        return self.is_terminal


@pytest.mark.parametrize(
    ("is_terminal", "term", "shown"), [(True, "xterm", True), (True, "dumb", False), (False, "xterm", False)]
)
def test_only_a_terminal_that_can_overwrite_a_line_shows_it(
    monkeypatch: pytest.MonkeyPatch, is_terminal: bool, term: str, shown: bool
) -> None:
    stream = Stream(is_terminal)
    monkeypatch.setattr("sys.stderr", stream)
    monkeypatch.setenv("TERM", term)
    with progress_bar("joining") as bar:
        assert (bar is not None) is shown
    assert ("joining" in stream.getvalue()) is shown


@pytest.mark.parametrize(
    ("output", "is_terminal", "screen"),
    [(b"", True, ""), (b"a\n", False, "a\n"), (b"a\n", True, "<erase>a\n<bar>"), (b"a", True, "<erase>a\n<bar>")],
)
def test_the_bar_gives_way_only_to_output_on_the_screen_and_returns_at_once(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], output: bytes, is_terminal: bool, screen: str
) -> None:
    monkeypatch.setattr("holdfast._commands.cli.progress.REDRAW_S", 600)
    monkeypatch.setattr("holdfast._commands.cli.progress.stat", SimpleNamespace(S_ISREG=lambda mode: not is_terminal))
    monkeypatch.setattr("holdfast._commands.cli.progress.is_terminal_asking", lambda: False)
    monkeypatch.setattr("os.isatty", lambda descriptor: is_terminal)
    with contextlib.closing(BarKeeper(SimpleNamespace(refresh=lambda: os.write(2, b"<bar>")))) as keeper:
        printer = OutputPrinter(keeper.aside)
        with printer.capturing() as captured:
            os.write(captured.stderr.entry, output)
            printer.show(captured, counts=True)
        printer.finish()
    assert capfd.readouterr().err.replace("\r\033[2K", "<erase>") == screen
