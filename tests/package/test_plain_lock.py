"""The files of one acquire, as ARCHITECTURE.md lists them, are all that it runs, and stand alone."""

import re
import sys
from collections import Counter
from pathlib import Path

import pytest

import holdfast

PAGE = Path(__file__).parents[2] / "ARCHITECTURE.md"
PACKAGE = Path(holdfast.__file__).parent
TABLE = PAGE.read_text(encoding="utf-8").partition("| part | files |")[2].partition("\n\n")[0]
LISTED = re.findall(r"`([\w/]+\.(?:py|lua))`", TABLE.partition("| reentrancy")[0])
"""The files that a reader needs for a plain lock. The table's last rows have those that the reader can skip."""
NOT_CALLED = {
    "core/claim_rules.py": "a free lock takes the shortcuts through this table",
    "core/renewal/releases.py": "it repeats a leave that has failed",
    "engines/redis/lock_layout.py": "it has the invariants of the scripts",
}
"""The files that the page lists although the caller of a free lock runs none of their functions, and why."""
OTHER_RECIPES = re.compile(
    r"\b(rate_limit|groups|partitions|once|election|cell|sticky|kept_lease|batches|claim_layers)\b"
)


def lines_of(path):
    return (PACKAGE / path).read_text(encoding="utf-8").splitlines()


def files_of_a_free_lock(client, name):
    """Return the files of holdfast whose functions this thread calls to take and release a lock."""
    called = set()

    def note(frame, event, argument):
        if event == "call":
            called.add(frame.f_code.co_filename)

    former = sys.getprofile()
    sys.setprofile(note)
    try:
        with client.lock(name):
            pass
    finally:
        sys.setprofile(former)
    return frozenset(file.relative_to(PACKAGE).as_posix() for file in map(Path, called) if file.is_relative_to(PACKAGE))


def test_the_page_lists_the_files_that_a_free_lock_runs_through(redis_url, monkeypatch):
    monkeypatch.delitem(sys.modules, "django", raising=False)  # other tests of this process import it
    with holdfast.connect(redis_url) as client:
        traces = Counter(files_of_a_free_lock(client, f"invoice:{number}") for number in range(30))
    # The first lock also connects, and a later one may check a rested connection or collect garbage.
    [(usual, _)] = traces.most_common(1)
    assert set(re.findall(r"`([\w/]+\.py)`", TABLE)) == usual | NOT_CALLED.keys()


def test_the_listed_files_exist():
    assert "core/session.py" in LISTED
    assert [path for path in LISTED if not (PACKAGE / path).is_file()] == []


@pytest.mark.parametrize("path", [path for path in LISTED if path.startswith("core/")])
def test_the_core_of_a_plain_lock_imports_no_other_recipe(path):
    imports = [line for line in lines_of(path) if line.startswith("from .")]
    assert [line for line in imports if OTHER_RECIPES.search(line)] == []


def test_a_plain_lock_leaves_no_part_in_its_session():
    with holdfast.connect("memory://") as client, client.lock("x"):
        assert not client.session.parts
