"""Run the tests that reach holdfast's fallbacks without Linux's features, and fail if a fallback has not run.

The arguments go to pytest. If they name tests, only those are run, and nothing is measured.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

import coverage

from . import ROOT, environment
from .fallbacks import FALLBACKS, TESTS


def run_pytest(arguments: list[str], **variables: str) -> int:
    command = [sys.executable, "-m", "pytest", *arguments]
    return subprocess.run(command, cwd=ROOT, env={**environment(), **variables}, check=False).returncode


def write_settings(folder: Path) -> Path:
    """Write coverage's settings, by which each process records the files with fallbacks in ``folder``."""
    files = ",".join(sorted({str(fallback.path) for fallback in FALLBACKS}))
    settings = folder / "settings"
    # Warnings would show in the output of programs, which tests compare.
    settings.write_text(
        f"[run]\nparallel = true\ndata_file = {folder}/lines\ninclude = {files}\n"
        "disable_warnings = no-data-collected, already-imported, trace-changed\n"
    )
    return settings


def report(settings: Path) -> bool:
    """Print whether each fallback has run, and return whether all have."""
    measured = coverage.Coverage(config_file=str(settings))
    measured.combine()
    data = measured.get_data()
    missed = [fallback for fallback in FALLBACKS if fallback.line() not in (data.lines(str(fallback.path)) or ())]
    for fallback in FALLBACKS:
        print(f"{'NOT RUN' if fallback in missed else 'ran':8}{fallback.what:36}{fallback.file}:{fallback.line()}")
    print(f"{len(FALLBACKS) - len(missed)} of {len(FALLBACKS)} fallbacks have run")
    return not missed


def main(arguments: list[str]) -> int:
    if any(argument.startswith("tests") for argument in arguments):
        return run_pytest(arguments)
    with tempfile.TemporaryDirectory() as folder:
        settings = write_settings(Path(folder))
        code = run_pytest([*arguments, *TESTS], COVERAGE_PROCESS_START=str(settings))
        has_run_all = report(settings)
    return code or int(not has_run_all)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
