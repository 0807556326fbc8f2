"""The command and the folder for which a job's items were run.

An item is only a line, such as ``./01.wav``. That it is done says nothing about another command, or about the file of
that name in another folder.
"""

import json
import os
import socket
from collections.abc import Mapping
from typing import NamedTuple

from .state import JobState

FOLDERS_BYTES = 1 << 16
"""The most bytes for a job's folders, which must fit into one value. Containers can have a new name in each run."""

type Folders = Mapping[str, str]
"""The folder in which each machine last brought input, by host name, oldest first.

Machines are not compared with each other, since they may mount the same files in different places.
"""


class RunOrigin(NamedTuple):
    """The digest of one process's command, and where it has read its input. What is unknown is empty."""

    command: str = ""
    machine: str = ""
    folder: str = ""

    @staticmethod
    def here(command: str, *, has_input: bool) -> RunOrigin:
        """Describe this process. Without input, it only helps with the items of others, so its folder is left out."""
        if not has_input:
            return RunOrigin(command)
        try:
            return RunOrigin(command, socket.gethostname(), os.getcwd())
        except OSError:  # The folder was deleted, so no item is relative to it.
            return RunOrigin(command)

    def differs_in_command(self, command: str) -> bool:
        """Return whether this origin's command and a job's recorded ``command`` are both known, and differ."""
        return bool(command and self.command) and command != self.command

    def difference(self, command: str, folders: Folders) -> str:
        """Say how a job's recorded ``command`` and ``folders`` differ from this origin; empty if they do not."""
        differences: list[str] = []
        if self.differs_in_command(command):
            differences.append("by another command")
        folder = folders.get(self.machine, self.folder)
        if folder != self.folder:
            differences.append(f"for input from the folder {folder!r}, not {self.folder!r}")
        return ", and ".join(differences)


def load_folders(data: bytes | None, state: JobState) -> Folders:
    """Decode ``data``. There are no folders if it is missing, or from another generation."""
    if not data or (fields := json.loads(data))["generation"] != state.generation:
        return {}
    folders: Folders = fields["folders"]
    return folders


def dump_folders(folders: Folders, state: JobState) -> bytes:
    """Encode ``folders``, without the oldest if they exceed `FOLDERS_BYTES`."""
    kept = list(folders.items())
    while True:
        data = json.dumps({"generation": state.generation, "folders": dict(kept)}).encode()
        if len(data) <= FOLDERS_BYTES:
            return data
        del kept[0]
