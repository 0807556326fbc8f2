"""Stores a value in an ordinary file, for fault-injection tests. The file has no fencing, so it shows which updates a
lock alone fails to protect.
"""

import json
import os
from pathlib import Path
from typing import Any


class RegisterFile:
    """A JSON value in a local file, which tests use as shared data that has no fencing."""

    # Each write replaces the whole value, so a change that another process made after the last read is lost.

    def __init__(self, folder: str | Path, name: str) -> None:
        self._path = Path(folder) / f"{name}.register"

    def read(self) -> Any:
        try:
            return json.loads(self._path.read_bytes())
        except FileNotFoundError:
            return None

    def write(self, value: Any) -> None:
        new = self._path.with_suffix(f".{os.getpid()}")
        new.write_text(json.dumps(value))
        new.replace(self._path)
