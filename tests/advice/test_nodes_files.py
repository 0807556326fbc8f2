"""A file of nodes that is changed as its error says is then read as it was meant."""

import json
import re
from pathlib import Path

import pytest

from holdfast import HashRing, Misuse
from holdfast.placement.nodes_file import describe
from tests.support.advice import part


def refusal(file: Path, text: str) -> str:
    file.write_text(text)
    with pytest.raises(Misuse) as raised:
        describe(file)
    return str(raised.value)


def weights(file: Path, text: str) -> dict[str, float]:
    file.write_text(text)
    return {name: node.weight for name, node in describe(file).nodes.items()}


@pytest.mark.parametrize(
    "text",
    [
        "defaults\n  mode http\nbackend app\n  server web1 10.0.0.1:80 weight 2 check\n",
        "listen app\n  bind :80\n  http-response set-header Via: proxy\n  server web1 10.0.0.1\n",
        "backend app\n\tserver web1 web1 check inter 2s\n",
        "backend app\n  server-template web 3 web.internal:80 check\n",
        "server web1 [::1]:80\n",
    ],
)
def test_a_configuration_of_haproxy_is_named_and_its_example_is_read(tmp_path: Path, text: str) -> None:
    message = refusal(tmp_path / "proxy.cfg", text)
    assert "configuration of HAProxy" in message
    assert "TOML" not in message
    assert weights(tmp_path / "nodes", part("as in '(.*?)'", message)) == {"10.0.0.1:80": 2}


@pytest.mark.parametrize("text", ["server weight=2 zone=eu.1\nbackend\n", "server one: 2\nbackend: 1\n"])
def test_a_node_that_is_called_server_is_no_sign_of_haproxy(tmp_path: Path, text: str) -> None:
    assert sorted(weights(tmp_path / "nodes", text).values()) == [1, 2]


@pytest.mark.parametrize(
    ("text", "cure", "changed", "meant"),
    [
        ("a 8080\nb\n", r"write (\S+) or", "{}\nb\n", {"a:8080": 1, "b": 1}),
        ("a 3\nb\n", r" or (a weight=\d+)", "{}\nb\n", {"a": 3, "b": 1}),
        ("our caches\na\nb\n", r"begin it with (\S+)", "{}our caches\na\nb\n", {"a": 1, "b": 1}),
        ("a,2\nb,1\n", r"a header such as ([\w,]+)", "{}\na,2\nb,1\n", {"a": 2, "b": 1}),
        ("servers\na\nb\n", r"header row ([\w,]+)", "{}\nservers,1\na,1\nb,1\n", {"servers": 1, "a": 1, "b": 1}),
        ("a: 8080\nb: 8080\n", r"write (\S+) as a list item", "- {}\n", {"a:8080": 1}),
        ("a: 8080\nb: 8080\n", r"for a weight, write (\S+)", "a: {0}\nb: {0}\n", {"a": 8080, "b": 8080}),
        ("pool: [a, b]\n", r"call it (\w+)", "{}: [a, b]\n", {"a": 1, "b": 1}),
        ("a = 2\nb = 1\n", r"TOML heading (\S+)", "{}\na = 2\nb = 1\n", {"a": 2, "b": 1}),
        ("name,wieght\na,2\n", r"call it (\w+) to have it ignored", "name,{}\na,2\n", {"a": 1}),
        ("// ours\na\n", r"use (\S+) instead", "{} ours\na\n", {"a": 1}),
    ],
)
def test_the_words_that_an_error_proposes_mend_the_file(
    tmp_path: Path, text: str, cure: str, changed: str, meant: dict[str, float]
) -> None:
    file = tmp_path / "nodes"
    assert weights(file, changed.format(part(cure, refusal(file, text)))) == meant


@pytest.mark.parametrize("name", ["big cache", "a,b", "a|b", "'a", "null", "----", "$HOST", "web[1-3]", "a\u200bb"])
def test_a_name_that_is_sent_to_toml_is_taken_there(tmp_path: Path, name: str) -> None:
    file = tmp_path / "nodes"
    assert "TOML" in refusal(file, f"first\n{name}\nlast\n")
    assert [*weights(file, f"nodes = {json.dumps(['first', name, 'last'])}")] == ["first", name, "last"]


@pytest.mark.parametrize(
    ("text", "cure", "meant"),
    [
        ("'a','b'", r"""or (\[.*?\])""", {"a": 1, "b": 1, "c": 1}),
        ("a,weight=2,b", r"as in (\S+);", {"a": 2}),
        ("a=1,5", r"as in (\S+),", {"a": 1.5}),
        ("cache-1", r"trailing comma: (\S+),\)", {"a": 1}),
    ],
)
def test_the_example_for_a_list_on_the_command_line_is_read(text: str, cure: str, meant: dict[str, float]) -> None:
    with pytest.raises(Misuse) as raised:
        describe(text)
    example = part(cure, str(raised.value))
    listed = example if re.match(r"\[", example) else f"{example},"
    assert {name: node.weight for name, node in describe(listed).nodes.items()} == meant


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("[nodes]\n10.0.0.1 = {}\n", {"10.0.0.1": 1}),
        ("[nodes]\n10.0.0.1 = 2\n10.0.0.2 = 3\n", {"10.0.0.1": 2, "10.0.0.2": 3}),
        ("[nodes]\n10.0.0.1.weight = 2\n", {"10.0.0.1": 2}),
        ("[nodes.db.example.com]\nweight = 2\n", {"db.example.com": 2}),
        ("[nodes]\ndb.local = {note = 'ours'}\n", {"db.local": 1}),
    ],
)
def test_a_name_with_dots_is_read_once_it_is_quoted(tmp_path: Path, text: str, meant: dict[str, float]) -> None:
    file = tmp_path / "nodes.toml"
    for _ in meant:
        name = part(r'quote a name with dots: "(.*?)"', refusal(file, text))
        text = text.replace(name, f'"{name}"')
    assert weights(file, text) == meant


@pytest.mark.parametrize("text", ["a:1;b:2", "a:1 b:2", "a:1; b:2", "a:1\tb:2", "a:1\nb:2", "a:1|b:2"])
def test_no_hint_turns_a_list_with_another_separator_into_one_node(text: str) -> None:
    with pytest.raises(Misuse, match=r"separated by commas, as in a,b,c \(.*: a,\)$"):
        describe(text)
    with pytest.raises(Misuse, match="to read a list from text"):
        HashRing(text)
