"""The ``holdfast`` command-line tool, with one file for each subcommand. It needs the extra ``cli``."""

import gc
import os
import signal
import sys
from importlib.util import find_spec

from ...errors import install_command


def main() -> None:
    """Run the command ``holdfast``. ``python -m holdfast`` does so, too."""
    _prepare_signals()
    gc.disable()  # until the verb is loaded, since imports leave hardly any garbage
    try:
        _check_packages()
        from .main import run

        run()
    except (KeyboardInterrupt, SystemExit) as end:
        if isinstance(end, SystemExit) and end.code != 130:
            raise
        from ..processes.signals import pass_on_ctrl_c

        pass_on_ctrl_c()
        sys.exit(130)


def _prepare_signals() -> None:
    if hasattr(signal, "SIGCHLD"):
        # With an inherited SIG_IGN, no exit codes would arrive, and all commands would seem to succeed.
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    if os.getpid() == 1:
        # Process 1 ignores SIGTERM unless it has a handler.
        signal.signal(signal.SIGTERM, lambda signum, frame: os._exit(128 + signum))


def _check_packages() -> None:
    """Exit with a message if click or rich is not installed."""
    for package in ("click", "rich"):
        if find_spec(package) is None:  # not imported, since `run` has no use for rich
            print(f"holdfast: the command needs the package {package}: {install_command('cli')}", file=sys.stderr)
            sys.exit(2)
