"""The rehearsal reads the guide, judges by its limits, and writes only its own part of the page."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from bench.availability import page
from bench.availability.rehearsal import settings, verdicts
from bench.availability.rehearsal.__main__ import publish
from bench.availability.rehearsal.hosts import HOSTED
from bench.availability.rehearsal.trial import Outcome
from bench.availability.tally import Downtime
from bench.common.parts import Origin


def lost(seconds: float) -> Downtime:
    return Downtime(0, 0, seconds, is_back=True)


AT_THE_LIMITS = Outcome(
    away_s=1, orders=lost(3), pages=lost(5), second_holders=0, crashes=[], restarts=0, is_load_behind=False
)


def test_the_chinese_guide_has_the_same_settings() -> None:
    assert settings.read(settings.GUIDE.parent / "zh" / settings.GUIDE.name, "生产环境的配置") == settings.read()


def test_a_guide_without_the_settings_of_a_server_is_refused(tmp_path: Path) -> None:
    guide = tmp_path / "guide.md"
    guide.write_text(settings.GUIDE.read_text("utf-8").replace("# zoo.cfg", ""), "utf-8")
    with pytest.raises(ValueError, match=r"zoo\.cfg"):
        settings.read(guide)


@pytest.mark.parametrize(
    ("change", "miss"),
    [
        ({"orders": lost(3.1)}, "orders"),
        ({"pages": lost(5.1)}, "pages"),
        ({"orders": lost(1)._replace(is_back=False)}, "not back"),
        ({"second_holders": 1}, "a second holder"),
        ({"crashes": ["KeyError()"]}, "an unexpected error"),
        ({"restarts": 1}, "the program was stopped"),
        ({"is_load_behind": True}, "the machine was too busy"),
    ],
)
def test_one_host_beyond_a_limit_fails_the_run(change: dict[str, object], miss: str) -> None:
    outcomes = {"good": AT_THE_LIMITS}
    results = {("sentinel", "planned"): outcomes}
    assert verdicts.all_hold(results)
    outcomes["bad"] = AT_THE_LIMITS._replace(**change)
    assert not verdicts.all_hold(results)
    assert f"| **falls short**: {miss} |" in verdicts.report(results)


def test_the_page_shows_an_error_but_no_verdict() -> None:
    outcome = AT_THE_LIMITS._replace(second_holders=1, pages=lost(9))
    text = verdicts.figures({("sentinel", "planned"): {"host": outcome}})
    assert text.endswith("| Sentinel: a planned failover | 1.0 | 3.0 / 9.0 | a second holder |\n")


def test_the_two_benches_of_the_page_keep_each_others_tables(measured: Path) -> None:
    page.publish({"locks-deploy": {}}, Origin("the other bench", "machine"))
    publish({("sentinel", "planned"): {"host": AT_THE_LIMITS}})
    text = (measured / "availability.md").read_text()
    assert "Made by `the other bench`" in text
    assert "Made by `python -m bench rehearsal`" in text
    assert "| Sentinel: a planned failover | 1.0 | 3.0 / 5.0 | none |" in text
    page.publish({"locks-deploy": {}}, Origin("the other bench", "machine"))
    assert (measured / "availability.md").read_text() == text


def test_a_second_holder_is_noted_but_no_successor(tmp_path: Path) -> None:
    folder = tmp_path / "host"
    folder.mkdir()
    program = "from notes import alone_in\nwith alone_in('a'), alone_in('a'): pass\nwith alone_in('a'): pass"
    subprocess.check_call([sys.executable, "-c", program], cwd=folder, env={**os.environ, "PYTHONPATH": str(HOSTED)})
    assert (folder / "notes").read_text().count("second holder") == 1
