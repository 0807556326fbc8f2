"""History files: several processes write them, one merges them by time, and errors name the file and line."""

import json
import os
from pathlib import Path

import pytest

from holdfast.lab import history
from holdfast.lab.checkers import __main__, check_file
from holdfast.lab.history import CorruptHistory, Writer
from tests.support.histories import LOCK, story


def test_many_processes_write_and_one_reads_it_all_by_time(tmp_path: Path) -> None:
    one, other = Writer(tmp_path, "a"), Writer(tmp_path, "b")
    other("ask", key="k", id="b1", at=2.0)
    one("ask", key="k", id="a1", at=1.0)
    one("killed", who="b", at=3.0)
    again = Writer(tmp_path, "b")
    again("note", text="back", at=4.0)
    found = history.read(tmp_path)
    assert [(event["at"], event["who"]) for event in found.events] == [(1.0, "a"), (2.0, "b"), (3.0, "b"), (4.0, "b")]
    assert again.path.name == "b-2.jsonl"
    for writer in (one, other, again):
        writer.close()
    history.write(tmp_path / "all.jsonl", found.events)
    assert history.read(tmp_path / "all.jsonl") == found


def test_a_line_that_its_killed_writer_left_unfinished_is_told_and_left_out(tmp_path: Path) -> None:
    line = history.to_line({"at": 1.0, "what": "ask", "who": "a", "key": "k", "id": 1})
    for cut in range(1, len(line) - 1):
        (tmp_path / "a.jsonl").write_bytes(line + line[:cut])
        found = history.read(tmp_path)
        assert len(found.events) == 1
        assert len(found.torn) == 1
        assert "a.jsonl, line 2" in found.torn[0]
    (tmp_path / "a.jsonl").write_bytes(line + line[:-1])  # all but the end of the line: nothing is missing
    assert len(history.read(tmp_path).events) == 2


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("nonsense", "not JSON"),
        ('{"at": 1, "what": "ask"', "not JSON"),
        ("[1]", "JSON object"),
        ("", "not JSON"),
        ('{"what": "calm"}', "'at' must be a number of seconds, not None"),
        ('{"at": true, "what": "calm"}', "not True"),
        ('{"at": NaN, "what": "calm"}', "not nan"),
        ('{"at": 1, "what": "aks"}', "'what' of a recorded event must be one of start, ask, "),
        ('{"at": 1, "what": ["ask"]}', "'what' of a recorded event must be one of start, ask, "),
        ('{"at": 1, "what": "ask", "who": "a", "key": "k"}', "an event of kind 'ask' must have the field 'id'"),
        ('{"at": 1, "what": "ask", "who": "a", "key": "k", "id": [1]}', "must be text or a whole number, not [1]"),
        ('{"at": 1, "what": "own", "who": "a", "key": "k", "id": 1, "token": "5"}', "must be a whole number, not '5'"),
        (
            '{"at": 1, "what": "start", "version": 2, "workload": "lock"}',
            "version 2, but this release reads only version 1",
        ),
        ('{"at": 1, "what": "start", "version": 1, "workload": "x", "capacity": {"k": "2"}}', "'capacity'"),
        ('{"at": 1, "what": "final", "key": "k", "of": "claims", "value": 5}', "must be a list, not 5"),
        ('{"at": 1, "what": "final", "key": "k", "of": "counter", "value": null}', "must be a whole number, not None"),
        ("[" * 100_000, "too deep"),
    ],
)
def test_a_corrupt_history_names_the_file_and_the_line(tmp_path: Path, line: str, said: str) -> None:
    path = tmp_path / "a.jsonl"
    path.write_text('{"at": 1, "what": "calm"}\n' + line + '\n{"at": 2, "what": "end"}\n')
    with pytest.raises(CorruptHistory) as caught:
        check_file(path)
    assert (caught.value.path, caught.value.line) == (path, 2)
    assert str(caught.value).startswith(f"{path}, line 2: ")
    assert said in str(caught.value)


def test_bytes_that_are_no_text_are_named_as_well(tmp_path: Path) -> None:
    (tmp_path / "a.jsonl").write_bytes(b'{"at": 1, "what": "note", "text": "\xff"}\n')
    with pytest.raises(CorruptHistory, match=r"a\.jsonl, line 1: not UTF-8"):
        history.read(tmp_path)


def test_the_command_says_what_held_and_what_did_not(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    good, bad = tmp_path / "good.jsonl", tmp_path / "bad.jsonl"
    history.write(good, story(LOCK))
    history.write(bad, story("1 a ask k 1\n1 b ask k 2\n2 a own k 1\n3 b own k 2"))
    assert __main__.main([str(good)]) == 0
    assert "admission: ok, 3 checked\n" in (said := capsys.readouterr().out)
    assert "linearizable: nothing to check\n" in said
    assert __main__.main([str(bad)]) == 1
    said = capsys.readouterr().out
    assert (
        "admission: VIOLATED in 2: 1 × two at once\n  b acquired 'k' while a held it: 2 of 1 permits in use\n" in said
    )
    assert "+3.000000 s  b own key='k' id=2\n" in said
    bad.write_bytes(bad.read_bytes() + b"{}\n")
    assert __main__.main([str(bad)]) == 2
    assert "bad.jsonl, line 7: 'at' must be" in capsys.readouterr().err
    (tmp_path / "cut.jsonl").write_text(json.dumps({"at": 1, "what": "calm"}) + "\n")
    assert __main__.main([str(tmp_path / "cut.jsonl")]) == 3
    said = capsys.readouterr().out
    assert "wellformed: undecided: the test's recorded history has no start and no end event" in said
    assert __main__.main([os.fspath(tmp_path / "missing.jsonl")]) == 2
    (tmp_path / "empty").mkdir()
    assert __main__.main([str(tmp_path / "empty")]) == 2
    assert __main__.main([]) == 2
