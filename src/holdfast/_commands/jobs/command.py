"""The command of a job: puts items in place of ``{}``, and knows how many fit into one command line."""

import errno
import os
import shutil
import threading
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache
from hashlib import blake2b

from ..._util.clock import monotonic
from ...errors import Misuse
from ..processes.cannot_start import CannotStart
from ..processes.environment import environment_for_command, inherited_files
from .items import ARGUMENT_BYTES
from .shell_code import ITEM, PLAIN, protected

SPARE_BYTES = 4096
"""The margin below the system's limit on arguments, as POSIX recommends. A script's ``#!`` line needs room too."""

MOST_BYTES = 2 << 20
"""The most bytes that one command gets, however high the system's limit is."""

WINDOWS_BYTES = 32_000


@dataclass(frozen=True)
class JobCommand:
    """A template such as ``gzip {}``, which is run without a shell for up to ``batch`` items.

    An item is passed as one word, even in ``sh -c 'gzip {}'``. But ``sh -c {}`` runs each item as a script. With
    ``collect``, the output is recorded instead of printed. A run that takes longer than ``timeout_s`` has failed.
    """

    argv: tuple[str, ...]
    batch: int = 1
    collect: bool = False
    timeout_s: float | None = None
    placeholder: str = "{}"

    def __post_init__(self) -> None:
        placeholder = self.placeholder
        if not placeholder:
            raise Misuse("-I needs the text that stands for the item, as in: -I % -- gzip %")
        if not any(placeholder in argument for argument in self.argv):
            raise Misuse(
                f"CMD needs the placeholder {placeholder!r} for the items, as in: "
                f"holdfast each JOB -- gzip {placeholder}"
            )
        if self.timeout_s is not None and not 0 < self.timeout_s <= threading.TIMEOUT_MAX:
            raise Misuse(f"the timeout must be more than 0 seconds and finite, not {self.timeout_s!r}")
        inside = next((argument for argument in self.argv if placeholder in argument and argument != placeholder), None)
        if self.batch > 1 and inside is not None:
            raise Misuse(
                f"--batch cannot be used with {inside!r} in your command: an argument with other text around "
                f"{placeholder!r} can take one item only; leave --batch out, "
                f"or write {placeholder!r} as an argument of its own"
            )

    @cached_property
    def _protected(self) -> tuple[tuple[str, ...], frozenset[int]]:
        return protected([argument.replace(self.placeholder, ITEM) for argument in self.argv])

    def arguments(self, lines: Sequence[bytes]) -> list[bytes]:
        """Return the command line for the items ``lines``. Raises `Misuse` if a shell would read one as code."""
        found: list[bytes] = []
        argv, only_plain = self._protected
        for number, argument in enumerate(argv):
            if number in only_plain and not all(map(PLAIN.fullmatch, lines)):
                raise Misuse(
                    "this item contains special characters, and the shell in your command would read it as "
                    "code. Pass the placeholder as an argument of its own, as in: sh -c 'gzip \"$1\"' "
                    f"sh {self.placeholder}. Through ssh, only items without special characters are safe"
                )
            found += lines if argument == ITEM else [os.fsencode(argument).replace(ITEM.encode(), lines[0])]
        return found

    @cached_property
    def room(self) -> int:
        """How many bytes the items of one run may have. Each costs its length plus `ARGUMENT_BYTES`."""
        fixed = [os.fsencode(argument) for argument in self._protected[0] if argument != ITEM]
        if os.name == "nt":
            limit = WINDOWS_BYTES
        else:
            fixed += [os.fsencode(f"{name}={value}") for name, value in self.environment.items()]
            system = os.sysconf("SC_ARG_MAX")  # -1 if there is no limit
            limit = (min(system, MOST_BYTES) if system > 0 else MOST_BYTES) - SPARE_BYTES
        times = self._protected[0].count(ITEM) or 1
        return max(0, limit - sum(len(argument) + ARGUMENT_BYTES for argument in fixed)) // times

    @cached_property
    def environment(self) -> dict[str, str]:
        return environment_for_command()

    @property
    def program(self) -> str | None:
        """Where PATH had the program less than a second ago. Trying that place first spares most runs a search."""
        name = self.argv[0]
        if os.name == "nt" or self.placeholder in name or "/" in name:
            return None
        return _find(name, self.environment.get("PATH"), int(monotonic()))

    @cached_property
    def inherited_files(self) -> tuple[int, ...]:
        """The descriptors that the shell passed on, such as /dev/fd/63 for ``<(ls)``. The command needs them too."""
        return tuple(inherited_files())

    @property
    def digest(self) -> str:
        """A hash that tells command lines apart, without revealing passwords in them."""
        return blake2b("\0".join(self.argv).encode(errors="surrogateescape"), digest_size=12).hexdigest()

    def check(self) -> None:
        """Raise `CannotStart` if the program is missing or not executable, unless its name depends on the item."""
        name = self.argv[0]
        if self.placeholder not in name and shutil.which(name) is None:
            is_there = os.path.dirname(name) and os.path.exists(name)
            number = errno.EACCES if is_there else errno.ENOENT
            raise CannotStart(name, OSError(number, os.strerror(number)))


@lru_cache(maxsize=1)
def _find(name: str, path: str | None, _second: int) -> str | None:
    return shutil.which(name, path=path)
