"""A list of nodes in an argument is read as the same text in a file is, or refused."""

import pytest

from holdfast import HashRing
from holdfast.errors import Misuse
from holdfast.placement.nodes_file import load


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ('["a:1", "b:1"]', ["a:1", "b:1"]),
        (' [\n "a",\n "b"\n]\n', ["a", "b"]),
        ('["a"]', ["a"]),
        ("['a', 'b']", ["a", "b"]),
        ("[a, b]", ["a", "b"]),
        ('{"a": 1, "b": 2}', ["a", "b"]),
        ('["[::1]:1", "b"]', ["[::1]:1", "b"]),
        ("[::1],[::2]", ["[::1]", "[::2]"]),
        ("[eu]a,o'neil", ["[eu]a", "o'neil"]),
    ],
)
def test_the_syntax_of_a_list_is_no_part_of_a_name(text: str, names: list[str]) -> None:
    assert sorted(load(text).nodes) == names


@pytest.mark.parametrize(
    "text",
    ['"a,b"', '"a","b"', "('a', 'b')", "{a,b}", "[a,b", '["a","b"', """'["a","b"]'""", r"[\"a\",\"b\"]", "a,b\nc"],
)
def test_a_doubtful_list_is_refused(text: str) -> None:
    with pytest.raises(Misuse, match=r":1:\d+: "):
        load(text)


def test_a_ring_does_not_advise_to_make_one_node_of_a_whole_list() -> None:
    with pytest.raises(Misuse, match=r"nodes_file\.load"):
        HashRing('["a", "b"]')


def test_a_refusal_shows_no_part_of_a_long_password() -> None:
    with pytest.raises(Misuse) as refusal:
        load(f'["redis://:{"secret" * 9}@a", b')
    assert "secret" not in str(refusal.value)
