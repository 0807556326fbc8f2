"""The files of one acquire, as docs/project/architecture.md lists them, can be read by themselves."""

import re
from pathlib import Path

import pytest

import holdfast

PAGE = Path(__file__).parents[2] / "docs/project/architecture.md"
LISTED = dict(re.findall(r"`([\w/]+\.(?:py|lua))` \((\d+)\)", PAGE.read_text(encoding="utf-8")))
OTHER_RECIPES = re.compile(
    r"\b(rate_limit|groups|partitions|once|election|cell|sticky|kept_lease|batches|claim_layers)\b"
)


def lines_of(path):
    return (Path(holdfast.__file__).parent / path).read_text(encoding="utf-8").splitlines()


def test_the_page_gives_the_lines_of_each_file():
    assert "core/session.py" in LISTED
    lengths = {path: len(lines_of(path)) for path in LISTED}
    assert lengths == pytest.approx({path: int(lines) for path, lines in LISTED.items()}, rel=0.1, abs=20)


@pytest.mark.parametrize("path", [path for path in LISTED if path.startswith("core/")])
def test_the_core_of_a_plain_lock_imports_no_other_recipe(path):
    imports = [line for line in lines_of(path) if line.startswith("from .")]
    assert [line for line in imports if OTHER_RECIPES.search(line)] == []


def test_a_plain_lock_leaves_no_part_in_its_session():
    with holdfast.connect("memory://") as client, client.lock("x"):
        assert not client.session.parts
