"""The end of a lease is shown only if the engine knows it."""

import contextlib

import pytest

import holdfast
from tests.support.commands import Commands
from tests.support.console import ROWS, open_console

pytestmark = [pytest.mark.live, pytest.mark.slow]


@pytest.mark.parametrize(("engine", "is_known"), [("redis", True), ("zookeeper", False)])
def test_a_lease_on_zookeeper_shows_no_countdown(browser, request, tmp_path, engine, is_known):
    url = request.getfixturevalue(f"{engine}_url")
    with (
        contextlib.closing(Commands(tmp_path, url)) as on,
        holdfast.connect(url) as hf,
        hf.lock("stock"),
        hf.election("report").campaign(),
    ):
        hf.once("paid").call(lambda: 1)
        ends = {lock["name"]: lock["claims"][0]["end_is_known"] for lock in on.status()}
        assert ends == {"stock": is_known, "done:paid": True}
        assert ("unknown" not in on.run("status", "lock:").out) is is_known
        assert ("s left" in on.run("status", "election:").out) is is_known

        open_console(browser, on)
        browser.until(f"/stock/.test({ROWS}.join())")
        browser.run("[...document.querySelectorAll('#list tbody button')].find(b => /stock/.test(b.innerText)).click()")
        browser.until("document.querySelector('#detail tbody tr')")
        assert ("unknown" not in browser.run("document.querySelector('#detail tbody').innerText")) is is_known
