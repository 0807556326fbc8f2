"""The shop of examples/shop passes its audit, and fails it without the fence or without `once`."""

import ast
import re
import runpy
import subprocess
import sys
from typing import Any

import pytest

from holdfast.lab.servers import NotInstalled
from holdfast.lab.servers.postgres import binary
from holdfast.lab.servers.server import find_program
from tests.support import ROOT

SHOP = ROOT / "examples" / "shop"


def run(*arguments: str) -> tuple[str, set[str]]:
    """Run a sale. Return what it printed, and the kinds of errors that its audit found."""
    try:
        binary("postgres")
        find_program("etcd", "etcd", package="etcd-server")
    except NotInstalled as missing:
        pytest.skip(f"{missing} (make servers)")
    command = [sys.executable, str(SHOP / "run.py"), *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as sale:
        try:
            told, _ = sale.communicate(timeout=540)
        finally:
            sale.terminate()  # unlike a kill, this lets it end its servers
    counts = dict(re.findall(r"^((?:orders|items) [a-z ]+): (\d+)$", told, re.MULTILINE))
    assert len(counts) == 5, told
    found = {kind for kind, count in counts.items() if int(count)}
    assert sale.returncode == bool(found), told
    return told, found


@pytest.mark.timeout(600)
def test_the_shop_passes_its_audit_after_kills_pauses_a_deploy_and_a_failover() -> None:
    told, found = run()
    assert not found, told
    assert "hears: unpaid\n" in told
    assert "after a night, the order is shipped" in told
    assert "the order is cancelled; then the charge arrives" in told
    assert "the fence has refused its write" in told


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("guard", "error"), [("fence", "items oversold"), ("once", "orders charged twice")])
def test_the_shop_fails_its_audit_without_a_guard(guard: str, error: str) -> None:
    told, found = run("--without", guard)
    assert error in found, told


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_in_a_rush_with_kills_the_shop_goes_on_selling_and_turns_the_rest_away_at_no_cost() -> None:
    told, found = run("--rush")
    assert not found, told
    assert "is killed in the middle of an order, which is then shipped" in told
    assert "is killed with orders under way" in told
    assert "200 orders that came after the kills are shipped" in told
    assert re.search(r" [1-9]\d* turned away", told), told
    assert " 0 of those turned away have reached the database" in told


def charge(order: str, refunded: bool = False) -> dict[str, Any]:
    return {"order": order, "refunded": refunded}


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({}, None),
        ({"charges": [charge("a"), charge("a", refunded=True)]}, "orders charged twice"),
        ({"told": {("gone", "unpaid")}}, "orders lost"),
        ({"told": {("b", "shipped")}}, "orders lost"),
        ({"charges": [charge("a"), charge("b")]}, "orders lost"),
        ({"charges": [charge("a", refunded=True)]}, "orders shipped unpaid"),
        ({"supply": {7: 0}}, "items oversold"),
        ({"supply": {7: 2}}, "orders refused in spite of stock"),
    ],
)
def test_the_audit_finds_each_kind_of_error(change: dict[str, Any], error: str | None) -> None:
    module = runpy.run_path(str(SHOP / "audit.py"))
    right = {
        "supply": {7: 1},
        "orders": {"a": (7, "shipped"), "b": (7, "sold out")},
        "told": {("a", "paid"), ("b", "paid")},
        "charges": [charge("a"), charge("b", refunded=True)],
    }
    counts = module["audit"](module["Books"](**right | change))
    assert [kind for kind, count in counts.items() if count] == ([error] if error else [])


def test_the_shop_uses_only_public_names() -> None:
    text = (SHOP / "shop.py").read_text()
    assert set(re.findall(r"^(?:from|import) (holdfast\S*)", text, re.MULTILINE)) == {"holdfast", "holdfast.aio"}
    assert not [node.attr for node in ast.walk(ast.parse(text)) if re.match(r"_[^_]", getattr(node, "attr", ""))]
