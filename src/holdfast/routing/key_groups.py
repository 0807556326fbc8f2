"""How the keys of a `call_many` are grouped into requests, and which tries each key has had. No I/O."""

from collections import defaultdict
from typing import NamedTuple

from ..placement.hashing import Key
from .health import Try

type Choice = tuple[str, bool, str | None]
"""A node for a try, whether the try is a trial, and the node that was skipped for its load, if any."""


class KeyPart(NamedTuple):
    """Keys that have had the same tries."""

    keys: list[Key]
    tries: tuple[Try, ...]


class KeyGroup(NamedTuple):
    """The keys of a batch that go to one node together, and their try.

    A retry can join keys from many failed groups. ``earlier`` has the same keys, divided by their earlier tries.
    """

    keys: list[Key]
    current: Try
    earlier: list[KeyPart]

    def parts(self) -> list[KeyPart]:
        """Return the keys, divided by all their tries, including the current one."""
        return [KeyPart(part.keys, (*part.tries, self.current)) for part in self.earlier]


class Grouping:
    """Collects the keys of a batch by the nodes that were chosen for them."""

    def __init__(self) -> None:
        self.parts: dict[str, list[KeyPart]] = defaultdict(list)
        self.choices: dict[str, Choice] = {}
        self.stands_in_for: dict[str, str] = {}  # for a node with other nodes' keys, one of those nodes

    def add(self, keys: list[Key], tries: tuple[Try, ...], own: str, choice: Choice) -> None:
        """Add keys that have had ``tries``. The list then belongs to the grouping."""
        node, is_trial, skipped_for_load = choice
        parts = self.parts[node]
        if parts and parts[-1].tries is tries:
            parts[-1].keys.extend(keys)
        else:
            parts.append(KeyPart(keys, tries))
        if is_trial or node not in self.choices or (skipped_for_load and not self.choices[node][1]):
            self.choices[node] = choice
        if own != node:
            self.stands_in_for[node] = own
