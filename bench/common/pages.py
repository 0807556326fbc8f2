"""Put figures into the pages in docs/measured. Their text is written by hand, and their tables by the benches."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

FOLDER = Path(__file__).parents[2] / "docs" / "measured"
PLACE = re.compile(r"(<!-- table: ([\w-]+) -->\n).*?(<!-- end -->)", re.DOTALL)


def write(name: str, blocks: Mapping[str, object], *, owns: Callable[[str], bool] = lambda place: True) -> None:
    """Replace what stands between each ``<!-- table: KEY -->`` and ``<!-- end -->`` of a page by ``blocks[KEY]``.

    Raises `ValueError` unless the page has exactly these places, so that no figure of an older run stays.
    If two benches share the page, ``owns`` says which places are the caller's.
    """
    file = FOLDER / f"{name}.md"
    page = file.read_text()
    places = {found[2] for found in PLACE.finditer(page) if owns(found[2])}
    if places != set(blocks):
        raise ValueError(f"{file.name} has places for {sorted(places)}, but the bench has {sorted(blocks)}")

    def filled(found: re.Match[str]) -> str:
        return f"{found[1]}\n{blocks[found[2]]}\n{found[3]}" if found[2] in places else found[0]

    file.write_text(PLACE.sub(filled, page))


def either(sizes: Iterable[float]) -> str:
    """Return the size that all parts were measured with, such as "3", or "1 or 3" if they differ."""
    return " or ".join(f"{size:g}" for size in sorted(set(sizes)))
