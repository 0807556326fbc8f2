"""Put figures into the pages in bench/results. Their text is written by hand, and their tables by the benches."""

import re
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

FOLDER = Path(__file__).parents[1] / "results"
PLACE = re.compile(r"(<!-- table: ([\w-]+) -->\n).*?(<!-- end -->)", re.DOTALL)


def filled(file: Path, blocks: Mapping[str, object], *, owns: Callable[[str], bool] = lambda place: True) -> str:
    """Return the text of a page, with ``blocks[KEY]`` between each ``<!-- table: KEY -->`` and ``<!-- end -->``.

    Raises `ValueError` unless the page has exactly these places, so that no figure of an older run stays.
    If two benches share the page, ``owns`` says which places are the caller's.
    """
    page = file.read_text("utf-8")
    places = {found[2] for found in PLACE.finditer(page) if owns(found[2])}
    if places != set(blocks):
        raise ValueError(f"{file.name} has places for {sorted(places)}, but the figures are for {sorted(blocks)}")

    def replacement(found: re.Match[str]) -> str:
        return f"{found[1]}\n{blocks[found[2]]}\n{found[3]}" if found[2] in places else found[0]

    return PLACE.sub(replacement, page)


def write(name: str, blocks: Mapping[str, object], *, owns: Callable[[str], bool] = lambda place: True) -> None:
    """Fill the places of a page in bench/results, as `filled` does."""
    file = FOLDER / f"{name}.md"
    file.write_text(filled(file, blocks, owns=owns), "utf-8")


def either(sizes: Iterable[float]) -> str:
    """Return the size that all parts were measured with, such as "3", or "1 or 3" if they differ."""
    return " or ".join(f"{size:g}" for size in sorted(set(sizes)))
