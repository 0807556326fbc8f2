"""A name that a field gives is a node, however much it looks like a heading."""

import unicodedata
from pathlib import Path

import pytest

from holdfast import Misuse
from holdfast.placement.nodes_file import describe


@pytest.mark.parametrize("name", ["主缓存", "Primary", "server", "E\u0301lise"])
@pytest.mark.parametrize(
    "text",
    [
        "nodes:\n  - name: NAME\n  - name: cache-2\n",
        "- host: NAME\n- cache-2\n",
        '[{"name": "NAME"}, {"name": "cache-2"}]',
        '{"name": "NAME"}\n{"name": "cache-2"}\n',
    ],
)
def test_an_explicit_name_is_no_heading(tmp_path: Path, text: str, name: str) -> None:
    file = tmp_path / "nodes"
    file.write_text(text.replace("NAME", name), encoding="utf-8")
    assert [*describe(file).nodes] == [unicodedata.normalize("NFC", name), "cache-2"]


@pytest.mark.parametrize("text", ["- Production\n- name: cache-2\n", "- Production:\n- cache-2:\n"])
def test_a_bare_title_in_a_list_of_mappings_is_refused(tmp_path: Path, text: str) -> None:
    file = tmp_path / "nodes"
    file.write_text(text)
    with pytest.raises(Misuse, match="'Production', looks like a heading"):
        describe(file)
