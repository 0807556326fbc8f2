"""`Finder`, which has plans carried out in another process."""

import os
import pickle
import subprocess
import sys
from pathlib import Path
from typing import Self

from .plan import Outcome, Plan


class Finder:
    """A worker with its Redis server. Use it in a ``with`` statement."""

    def __enter__(self) -> Self:
        self._worker = subprocess.Popen(
            [sys.executable, "-m", "simulator.one_process.worker"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=Path(__file__).parents[2],
            env={**os.environ, "PYTHONHASHSEED": "0"},  # the order of a set of strings is part of a run
        )
        return self

    def __exit__(self, *_: object) -> None:
        self._worker.communicate()

    def run(self, plan: Plan) -> Outcome:
        """Carry out ``plan``. Raises `RuntimeError` if the finder itself fails."""
        assert self._worker.stdin is not None
        assert self._worker.stdout is not None
        try:
            self._worker.stdin.write(pickle.dumps(plan))
            self._worker.stdin.flush()
            outcome: Outcome = pickle.load(self._worker.stdout)
        except EOFError, BrokenPipeError:
            raise RuntimeError(f"the worker has ended at seed {plan.seed}; its standard error says why") from None
        return outcome
