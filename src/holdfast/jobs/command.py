"""The command that a batch job runs for its input items.

This module builds the command line by putting items in place of ``{}``. It also works out how many items
fit into one command line.
"""

from __future__ import annotations

import errno
import os
import shutil
import threading
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from hashlib import blake2b

from ..errors import Misuse
from ..processes.cannot_start import CannotStart
from ..processes.environment import environment_for_command, inherited_files
from .items import ARGUMENT_BYTES
from .shell_code import PLAIN, protected

SPARE_BYTES = 4096
"""How many bytes of the system's maximum command-line length are left unused. POSIX recommends such a margin, and a
script needs room for the interpreter in its ``#!`` line.
"""

MOST_BYTES = 2 << 20
"""The most bytes that one command gets, however high the system's limit is."""

WINDOWS_BYTES = 32_000


@dataclass(frozen=True)
class JobCommand:
    """A command template such as ``gzip {}``, which a batch job runs for its input lines, like xargs.

    Spaces and quotes in input lines are safe, even in ``sh -c 'gzip {}'``. But ``sh -c {}`` runs each line as a script.
    """

    # The program and its arguments. They are run directly, without a shell.
    argv: tuple[str, ...]
    # The most input lines to pass to one run of the command. For example, 2 turns `gzip {}` into `gzip a b`. It must be
    # 1 if `{}` is only part of an argument, as in `{}.gz`.
    batch: int = 1
    # Whether to store the command's output instead of printing it. If so, a command that gets several input lines must
    # print one line for each, in order.
    collect: bool = False
    # A command that runs longer than this many seconds is terminated, and counts as failed.
    timeout_s: float | None = None

    def __post_init__(self) -> None:
        if not any("{}" in argument for argument in self.argv):
            raise Misuse(
                "CMD needs the placeholder '{}' to show where the items go, as in: holdfast each JOB -- gzip {}"
            )
        if self.batch < 1:
            raise Misuse(f"a batch must have 1 item or more, not {self.batch}")
        if self.timeout_s is not None and not 0 < self.timeout_s <= threading.TIMEOUT_MAX:
            raise Misuse(f"the timeout must be more than 0 seconds and finite, not {self.timeout_s!r}")
        inside = next((argument for argument in self.argv if "{}" in argument and argument != "{}"), None)
        if self.batch > 1 and inside is not None:
            raise Misuse(
                f"--batch cannot be used with {inside!r} in your command: an argument with other text around "
                f"'{{}}' can take one item only; leave --batch out, or write '{{}}' as an argument of its own"
            )

    @cached_property
    def _protected(self) -> tuple[tuple[str, ...], frozenset[int]]:
        return protected(self.argv)

    def arguments(self, lines: Sequence[bytes]) -> list[bytes]:
        """Return the argument list for running this command on the input items ``lines``, which
        replace the placeholder ``{}``.

        Raises `Misuse` if the command would pass an item to a shell that would interpret it as code.
        """
        found: list[bytes] = []
        argv, only_plain = self._protected
        for number, argument in enumerate(argv):
            if number in only_plain and not all(map(PLAIN.fullmatch, lines)):
                raise Misuse(
                    "this item contains special characters, and the shell in your command would read it as "
                    "code. Pass the placeholder '{}' as an argument of its own, as in: sh -c 'gzip \"$1\"' "
                    "sh {}. Through ssh, only items without special characters are safe"
                )
            found += lines if argument == "{}" else [os.fsencode(argument).replace(b"{}", lines[0])]
        return found

    @cached_property
    def room(self) -> int:
        """How many bytes of arguments can be added to this command, xargs-style, within the
        operating system's size limit.

        Each argument costs its length plus `ARGUMENT_BYTES`.
        """
        fixed = [os.fsencode(one) for one in self._protected[0] if one != "{}"]
        if os.name == "nt":
            limit = WINDOWS_BYTES
        else:
            fixed += [os.fsencode(f"{name}={value}") for name, value in environment_for_command().items()]
            system = os.sysconf("SC_ARG_MAX")  # -1 if there is no limit
            limit = (min(system, MOST_BYTES) if system > 0 else MOST_BYTES) - SPARE_BYTES
        times = self._protected[0].count("{}") or 1
        return max(0, limit - sum(len(one) + ARGUMENT_BYTES for one in fixed)) // times

    @cached_property
    def inherited_files(self) -> tuple[int, ...]:
        """The file descriptors that this process inherited from its shell, and must pass on to its subprocesses.

        For example, the shell turns ``<(ls)`` into a path like /dev/fd/63. A subprocess can read that path
        only if it has descriptor 63.
        """
        return tuple(inherited_files())

    @property
    def digest(self) -> str:
        """A short hash of the command line, which tells commands apart without revealing
        passwords in their arguments.
        """
        return blake2b("\0".join(self.argv).encode(errors="surrogateescape"), digest_size=12).hexdigest()

    def check(self) -> None:
        """Raise `CannotStart` if the job's command does not exist or is not executable.

        A command whose name contains the placeholder ``{}`` is not checked, since its name depends on the input item.
        """
        name = self.argv[0]
        if "{}" not in name and shutil.which(name) is None:
            is_there = os.path.dirname(name) and os.path.exists(name)
            number = errno.EACCES if is_there else errno.ENOENT
            raise CannotStart(name, OSError(number, os.strerror(number)))
