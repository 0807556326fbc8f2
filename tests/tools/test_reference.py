"""The generated reference is whole and true. `make check`, and no test, says whether docs/reference is fresh."""

import ast
import importlib
import inspect
import math
import pkgutil
import re
from annotationlib import Format
from functools import partial
from pathlib import Path

import pytest

import holdfast
from holdfast import aio, hooks, placement, sync, testing
from holdfast._commands.cli.main import VERBS
from tools import public_names
from tools.reference import catalog, docstrings, members, pages, source, topics
from tools.reference.__main__ import main
from tools.reference.signatures import Signature

RELEASES = "docs/upgrading.md"


@pytest.fixture(scope="module")
def text() -> str:
    return "\n".join(pages.written().values())


def test_every_exported_name_and_every_verb_has_a_section(text: str) -> None:
    public = {
        f"{module.__name__}.{name}"
        for module in (holdfast, aio, hooks, placement, testing)
        for name in module.__all__
        if module in (holdfast, aio) or name not in holdfast.__all__
    } - {"holdfast.aio", "holdfast.testing"}
    assert public <= set(re.findall(r"## `([\w.]+)`", text))
    assert [verb for verb in VERBS if f"## `holdfast {verb}`\n" not in text] == []


def test_both_apis_export_the_same_names() -> None:
    assert set(aio.__all__) - {"Router", "ShardedStore"} == set(sync.__all__) - {"whoami"}
    assert set(sync.__all__) <= set(holdfast.__all__)


def test_type_checkers_see_the_names_that_programs_get() -> None:
    imports = [
        node for node in source.statements(source.module("holdfast").tree.body) if isinstance(node, ast.ImportFrom)
    ]
    exported = {name.name for node in imports for name in node.names if name.asname == name.name}
    assert exported == {*holdfast.__all__, "__version__"}
    assert all(getattr(holdfast, name) for name in holdfast.__all__)


def test_the_reference_prints_only_public_paths() -> None:
    public = re.findall(r"`(holdfast[\w.]*)`", (Path(pages.__file__).parents[2] / RELEASES).read_text())
    printed = public_names.paths()
    packages = {re.sub(r"(integrations|stores)\..*", r"\1", path.rpartition(".")[0]) for path in printed}
    assert packages <= set(public)


def test_a_returned_type_without_a_section_fails_the_check(monkeypatch, tmp_path: Path) -> None:
    assert catalog.without_section() == []
    monkeypatch.setitem(public_names.PAGES, public_names.Page("groups", "Groups"), [])
    assert "holdfast.sync: Group" in catalog.without_section()
    assert main(tmp_path, check=False) == 1


@pytest.mark.parametrize("path", ["holdfast.Client", "holdfast.Lease", "holdfast.ShardedStore"])
def test_a_class_has_the_methods_that_python_finds_also_inherited_ones(path: str) -> None:
    module, _, name = path.rpartition(".")
    kind = getattr(importlib.import_module(module), name)
    found = inspect.getmembers(kind, lambda member: inspect.isfunction(member) or isinstance(member, property))
    assert {name for name, _ in found if name[0] != "_"} - {"session"} <= set(
        members.public_members(catalog.definition(path))
    )


def test_the_check_finds_a_page_that_is_missing_or_changed(tmp_path: Path) -> None:
    assert main(tmp_path, check=True) == 1
    assert main(tmp_path, check=False) == main(tmp_path, check=True) == 0
    (tmp_path / "store.md").write_text("changed")
    assert main(tmp_path, check=True) == 1


def section(text: str, title: str) -> str:
    return text.split(f"# `{title}`\n")[1].partition("\n##")[0]


def test_each_signature_has_the_parameters_and_defaults_that_python_finds() -> None:
    listed = catalog.Catalog()
    for entry in listed.entries.values():
        calls = {f"{entry.path}.{name}": member for name, member in entry.members.items()}
        for path, described in {entry.path: entry.definition, **calls}.items():
            call = re.search(r"(?:def|class) (\w+\(.*)", Signature(listed, entry, described).line())
            if not call:
                continue
            names = {"math": math}
            exec(f"def {call[1]}: ...", names)
            signature = partial(inspect.signature, annotation_format=Format.STRING)
            shown = signature(names[call[1].partition("(")[0]]).parameters.values()
            real = signature(pkgutil.resolve_name(path)).parameters.values()
            real = [parameter for parameter in real if parameter.name != "self" and parameter.annotation != "Never"]
            assert [one.name for one in shown] == [one.name for one in real], path
            for ours, theirs in zip(shown, real, strict=True):
                assert ours.kind in (theirs.kind, ours.POSITIONAL_ONLY), (path, ours)
                is_plain = isinstance(theirs.default, int | float | str | None)
                assert ours.default == theirs.default or (ours.default is ... and not is_plain), (path, ours)


def test_signatures_leave_out_private_paths_and_what_only_type_checkers_need(text: str) -> None:
    signatures = "".join(re.findall(r"```pyi\n(.*?)```", text, re.DOTALL))
    assert "def lock(name: str | tuple[str | int | UUID, ...], **options: Unpack[LockOptions]) -> Lock\n" in signatures
    assert re.findall(r"Skipping\w+|: Never|\b_[A-Za-z]\w*|\b(?:sync|core)\.", signatures) == []


def test_types_and_errors_link_to_the_class_of_the_same_api(text: str) -> None:
    assert "[`Client`](#holdfastclient)" in section(text, "holdfast.connect")
    assert "[`Client`](#holdfastaioclient)" in section(text, "holdfast.aio.connect")
    assert "[`AcquireTimeout`](errors.md#holdfastacquiretimeout)" in section(text, "Lock.acquire")
    assert "[`CommonLockOptions`](locks.md#holdfastlockoptions)" in section(text, "Client.locks")


def test_a_call_lists_the_options_of_locks_that_it_accepts(text: str) -> None:
    assert "- `sticky`:" in section(text, "Client.lock")
    assert "- `max_hold_s`:" in section(text, "Client.locks")
    assert "- `sticky`:" not in section(text, "Client.locks")


def test_a_twin_shows_only_its_differences(text: str) -> None:
    _, awaited, unchanged, absent, *others = section(text, "holdfast.aio.Client").split("\n- ")
    assert "[`ping`](#clientping)" in awaited
    assert "[`lock`](#clientlock)" in unchanged
    assert "`close`" in absent
    assert "async def aclose() -> None" in "".join(others)
    assert "Raises" not in section(text, "holdfast.aio.Lock")


def test_a_docstring_keeps_its_code_and_loses_no_text_to_markup() -> None:
    written = docstrings.markdown("Give `Lock` a <name> or ``<x>``::\n\n    a  b\n\n    c\n\nDone.", "[{}]".format)
    assert written == [r"Give [Lock] a \<name> or `<x>`:", "```text\na  b\n\nc\n```", "Done."]


def test_the_reference_begins_with_one_screen_of_names() -> None:
    name, page = next(iter(pages.written().items()))
    section = (Path(__file__).parents[2] / "docs/index.md").read_text("utf-8").partition("## Reference\n")[2]
    assert re.findall(r"\]\(reference/(.*?)\)", section)[0] == name
    assert "| [`hf.lock`](clients.md#clientlock) |" in page
    assert len(page.splitlines()) <= 25


def test_a_most_used_name_without_a_section_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(public_names.MOST_USED, "Client.mutex", "take a lock")
    with pytest.raises(LookupError, match=r"holdfast\.Client\.mutex has no section"):
        list(pages.most_used_paragraphs(catalog.Catalog()))


def test_a_topic_shows_the_docstrings_of_its_modules_without_their_summaries(monkeypatch, tmp_path: Path) -> None:
    file = tmp_path / "rules.py"
    file.write_text('"""For maintainers.\n\nPass ``x`` to `connect`.\n"""')
    listed = catalog.Catalog()
    monkeypatch.setattr(source, "module", {"rules": source.Module("rules", file)}.get)
    written = topics.paragraphs(listed, topics.Topic("page", "Title", {"Rules": "rules"}))
    assert list(written) == ["## Rules", "Pass `x` to [`connect`](clients.md#holdfastconnect)."]
    with pytest.raises(LookupError, match="absent has no docstring"):
        topics.module_paragraphs(listed, "absent")


def test_a_topic_can_leave_out_the_introduction_of_a_package(monkeypatch, tmp_path: Path) -> None:
    file = tmp_path / "package.py"
    file.write_text('"""A summary.\n\nAn introduction.\n\n## Rules\n\nA rule.\n"""')
    listed = catalog.Catalog()
    monkeypatch.setattr(source, "module", {"package": source.Module("package", file)}.get)
    topic = topics.Topic("page", "Title", {"": "package"}, starts_at_heading=True)
    assert list(topics.paragraphs(listed, topic)) == ["## Rules", "A rule."]
