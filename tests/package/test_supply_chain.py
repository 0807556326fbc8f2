"""The workflows' actions are pinned, and files of other projects have their licences."""

import re
import tomllib
from pathlib import Path

import pytest

from tests.support import ROOT

PINNED = re.compile(r"uses: [\w./-]+@[0-9a-f]{40} # v\d+\.\d+\.\d+")


@pytest.mark.parametrize("workflow", sorted((ROOT / ".github" / "workflows").iterdir()), ids=lambda path: path.name)
def test_actions_of_others_are_pinned_to_commits(workflow: Path) -> None:
    uses = [line.strip(" -") for line in workflow.read_text().splitlines() if re.match(r"[ -]*uses:", line)]
    assert uses
    assert [one for one in uses if not (one.startswith("uses: ./") or PINNED.fullmatch(one))] == []


def test_each_file_of_others_has_its_licence_in_the_package() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    licences = {path for pattern in project["license-files"] for path in ROOT.glob(pattern)}
    vendored = sorted((ROOT / "src").rglob("vendor/*"))
    names = {path.stem for path in vendored if path.suffix in (".js", ".css")}
    assert names
    assert {path.name.removesuffix("-LICENSE.txt") for path in licences} == {"LICENSE", *names}
    assert project["license"] == "Apache-2.0 AND MIT"
