"""A planted bug still applies after its code was reformatted, and never applies to other code."""

import runpy
from types import SimpleNamespace

import pytest

from tests.support.planting import canonical, occurrences, replaced, rewrite

COMPACT = """
def fee(amount, kind):
    if amount > 1000 and not kind == 'free': return max(amount, 5), "due now"
    return 0, "free"
"""

SPREAD = """
def fee(amount, kind,):
    if (
        amount > 1_000  # smaller amounts are free
        and (not kind == "free")
    ):
        return (
            max(
                amount,
                5,
            ),
            "due "
            "now",
        )

    return (0, "free")
"""


@pytest.fixture(params=[COMPACT, SPREAD], ids=["compact", "spread"])
def module(request, tmp_path):
    (tmp_path / "fees.py").write_text(request.param)
    return SimpleNamespace(**runpy.run_path(str(tmp_path / "fees.py")))


@pytest.mark.parametrize(
    ("right", "wrong", "result"),
    [
        ('if amount > 1_000 and not kind == "free":', "if False:", (0, "free")),
        ('return max(amount, 5), "due now"', "return 1, 2", (1, 2)),
        ("max(\n    amount,\n    5,\n)", "7", (7, "due now")),
        ("        return max(amount, 5)", "        amount += 1\n        return amount", (2001, "due now")),
    ],
)
def test_a_quote_applies_however_its_function_is_formatted(module, monkeypatch, right, wrong, result):
    assert module.fee(2000, "card") == (2000, "due now")
    rewrite(monkeypatch, module, "fee", right, wrong)
    assert module.fee(2000, "card") == result


@pytest.mark.parametrize("right", ["amount >= 1000", "amount > 100", "mount > 1000", "smaller amounts", "return"])
def test_a_quote_must_match_whole_words_of_the_code_once(module, monkeypatch, right):
    with pytest.raises(AssertionError, match="exactly once"):
        rewrite(monkeypatch, module, "fee", right, "")


@pytest.mark.parametrize("line", ["x = (a or b) and c", "f((a, b))", "x = '(a)'", "x = f'({a})'", "(a + b).c()"])
def test_parentheses_with_a_meaning_stay(line):
    assert canonical(line) == line


@pytest.mark.parametrize(
    ("code", "right", "wrong", "planted"),
    [
        ("if a>b\n  or c then x() end", "if a > b or c then", "if false then", "if false then x() end"),
        (
            "DELETE FROM t\n WHERE id = $1\n   AND ends < now();",
            " AND ends < now()",
            "",
            "DELETE FROM t\n WHERE id = $1\n   ;",
        ),
        ("for x in a or x do", "or x", "or y", "for x in a or y do"),
    ],
    ids=["Lua", "SQL", "whole words"],
)
def test_white_space_does_not_matter_in_lua_and_sql(code, right, wrong, planted):
    assert occurrences(code, right) == 1
    assert replaced(code, right, wrong) == planted
