"""The manual's tables agree with the source, and its examples suit servers with stock settings."""

import re

from holdfast.engines.zookeeper.session import ttl_within
from tests.support import ROOT
from tests.support.pages import PAGES, blocks
from tools import feature_table

VARIABLE = re.compile(r"\bHOLDFAST_[A-Z_]+")


def test_the_table_of_features_is_current():
    assert feature_table.table() in feature_table.PAGE.read_text("utf-8"), "run python -m tools.feature_table"


def test_the_table_of_environment_variables_has_exactly_those_of_the_source():
    sources = (ROOT / "src" / "holdfast").rglob("*.py")
    used = {name for file in sources for name in VARIABLE.findall(file.read_text("utf-8"))}
    page = (ROOT / "docs" / "reference" / "environment.md").read_text("utf-8")
    first_cells = re.findall(r"(?m)^\|([^|]*)", page)
    assert set(VARIABLE.findall(" ".join(first_cells))) == used


def test_the_leases_of_the_examples_fit_a_stock_zookeeper():
    """The tests' own ZooKeeper allows longer sessions than the stock 40 s. ZooKeeper has no ``detach`` at all."""
    lease = re.compile(r"(?:\bhf\.\w+\([^)]*\bttl_s=|holdfast (?:run|lead|each) .*--ttl )(\d+)(?!\d|.*\.detach)")
    examples = [block.text for page in PAGES for block in blocks(page)]
    leases = [found for text in examples for found in lease.finditer(text)]
    assert leases
    assert [found[0] for found in leases if int(found[1]) > ttl_within(40)] == []


def test_no_row_is_cut_off_from_its_table():
    first_row_without_rule = re.compile(r"(?m)^(?!\|).*\n(\| .*\|)\n(?!\| *:?-)")
    assert [row for page in PAGES for row in first_row_without_rule.findall(page.read_text("utf-8"))] == []
