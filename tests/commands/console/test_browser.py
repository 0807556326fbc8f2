"""The console in a real browser, on a real Redis: what the page shows while things happen, and what it may change.

``make pictures`` runs this and keeps the pictures in docs/pictures.
"""

import contextlib
import json
import os
import signal
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast._commands.status.pages import MOST_MARKS
from holdfast._runtime.threads import drive
from holdfast.lab.servers.redis import RedisServer
from holdfast.model import Claim, Turnstile
from tests.support.commands import Commands
from tests.support.console import ROWS, open_console
from tests.support.peer import Peer
from tools.browser import Browser

pytestmark = pytest.mark.live

TOKEN = "let-me-change-things"
NASTY = "<script>document.title = 'mine'</script><img src=x onerror=alert(1)>"
TURNED = "\N{RIGHT-TO-LEFT OVERRIDE}gnp.exe"
TOP = "[document.querySelector('#figures').textContent, getComputedStyle(document.querySelector('#light')).background]"


class Scene:
    """A small shop: three web servers that share partitions, locks that are waited for, a store on four nodes."""

    def __init__(self, folder: Path, server: RedisServer, nodes: list[RedisServer], browser: Browser) -> None:
        self.server, self.browser = server, browser
        self.on = Commands(folder, server.url)
        self.on.environment["HOLDFAST_CONSOLE_TOKEN"] = TOKEN
        self.webs = [holdfast.connect(server.url, owner=f"web-{n}:471{n}", patience_s=30) for n in (1, 2, 3)]
        self.nodes = [f"--node=r{number}={node.url}" for number, node in enumerate(nodes, 1)]
        self.kept: list[object] = []
        self.url = ""
        self.before_data: list[str] = []

    def open(self) -> None:
        for number, web in enumerate(self.webs, 1):
            self.kept.append(web.group("workers").join(f"zone {'ab'[number % 2]}".encode()))
            self.kept.append(web.partitions("orders", 96).join(name=f"web-{number}"))
        self.kept.append(self.webs[1].election("scheduler").campaign())
        founded = self.on.run("store", "create", "sessions", "--partitions", "64", *self.nodes)
        assert founded.code == 0, founded.err
        # The slower the engine, the more rarely the console looks for new names. So these exist before it starts.
        self.backup = self.webs[0].election("backup").campaign()
        self.stuck = self.webs[1].lock("stuck").acquire()
        self.kept.append(self.webs[0].lock(TURNED).acquire())
        self._fill()
        console = self.on.start("console", "--listen", ":0", "--changes", "--probe", "--store", "sessions")
        assert console.stdout is not None
        self.url = console.stdout.readline().decode().strip()
        self.browser.go(self.url)
        self.browser.until("document.querySelector('#confirm').open")  # the token is needed for reading, too
        assert self.browser.run("document.querySelector('#engine').textContent") == ""
        self.before_data = self.browser.run(TOP)
        self.browser.type(TOKEN)
        self.browser.press("Enter")
        self.browser.until("document.querySelectorAll('#groups tbody tr').length == 3")
        self.browser.until(f"{TOP}[0].includes('members3')")

    def _fill(self) -> None:
        """Locks whose holders stay as they are."""
        session = self.webs[0].session
        entered = [session.engine.enter(Turnstile("lock", NASTY, 1), Claim("x", 1, 600.0, "", NASTY), False)]
        for number in range(400):
            kind, name, capacity = ("semaphore", "gpu", 3) if number % 40 == 5 else ("lock", "invoice", 1)
            turnstile = Turnstile(kind, f"{name}:{number:04}", capacity)
            for place in range(2 + number % 4 if number % 23 == 0 else 1):
                web = (number + place) % 3 + 1
                claim = Claim(f"{number}-{place}", 1, 600.0, "", f"web-{web}:471{web}")
                entered.append(session.engine.enter(turnstile, claim, False))
        drive(session.call_many(entered))

    def filter(self, text: str) -> None:
        self.browser.run("document.querySelector('#filter').value = ''")
        self.browser.run("document.querySelector('#filter').focus()")
        self.browser.type(text)

    def sees(self, *words: str) -> None:
        """Waits for a row of the locks with all of these."""
        self.browser.until(f"{ROWS}.some(row => {json.dumps(words)}.every(word => row.includes(word)))")

    def close(self) -> None:
        for web in self.webs:
            web.close()
        self.on.close()


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    try:
        browser = Browser()
    except FileNotFoundError as missing:
        pytest.skip(str(missing))
    with contextlib.ExitStack() as stack:
        stack.enter_context(browser)
        server, *nodes = (
            stack.enter_context(RedisServer(tmp_path_factory.mktemp("redis"), "--appendonly", "yes")) for _ in range(5)
        )
        scene = Scene(tmp_path_factory.mktemp("console"), server, nodes, browser)
        try:
            scene.open()
            yield scene
        finally:
            scene.close()


def test_there_are_no_figures_and_no_green_light_before_the_first_data(scene: Scene) -> None:
    figures, light = scene.before_data
    assert "0" not in figures
    scene.browser.until("document.querySelector('#status').textContent == 'live'")
    assert scene.browser.run(TOP)[1] != light


def test_the_page_says_how_old_its_list_is(scene: Scene) -> None:
    scene.browser.until("/the list is [0-9].* old/.test(document.querySelector('#listed').textContent)")


@pytest.mark.slow
def test_typing_a_key_of_once_finds_a_record_beyond_the_listed_ones(scene: Scene, tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path / 'records.db'}"  # SQLite lists by name, so the last key is left out
    with holdfast.connect(url) as hf:
        for key in [*(f"order:{number}" for number in range(2 * MOST_MARKS)), "refund:1"]:
            hf.once(key).call(int)
    with Browser() as browser, contextlib.closing(Commands(tmp_path, url)) as on:
        open_console(browser, on)
        browser.until(f"{ROWS}.join().includes('order:')")
        browser.run("document.querySelector('#filter').focus()")
        browser.type("refund:1")
        browser.until(f"{ROWS}.join().includes('refund:1')")


@pytest.mark.slow
def test_a_rate_limit_is_shown_by_its_own_name_with_its_calls(scene: Scene, tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path / 'limits.db'}"
    with holdfast.connect(url) as hf:
        assert hf.rate_limit("partner", 10, 3600).take(weight=7)
    with Browser() as browser, contextlib.closing(Commands(tmp_path, url)) as on:
        open_console(browser, on)
        browser.until(rf"/^rate\s*partner.*7 of 10 calls used/s.test({ROWS}.join())")


def test_a_pause_is_shown_until_it_is_ended(scene: Scene, tmp_path: Path) -> None:
    with RedisServer(tmp_path) as server, Browser() as browser:
        on = Commands(tmp_path, f"{server.url}?recovery_s=600")  # so the server's start counts as a loss
        with contextlib.closing(on):
            on.start("run", "nightly", "--", "sleep", "0")
            open_console(browser, on)
            browser.until("document.querySelector('#pause').innerText.includes('because it has only just started')")
            browser.until(f"{ROWS}.join().includes('may be held back')")
            assert on.run("evict", "--pause").code == 0
            browser.until("document.querySelector('#pause').hidden")


def test_a_holder_is_killed_and_the_page_shows_who_takes_over(scene: Scene) -> None:
    holder = Peer("sync", scene.server.url, owner="web-9:4719")
    holder.do("acquire", "checkout", 6.0)
    taken = threading.Event()

    def wait() -> None:
        with scene.webs[0].lock("checkout", timeout_s=120):
            taken.wait(120)

    waiter = threading.Thread(target=wait)
    waiter.start()
    try:
        scene.filter("checkout")
        scene.sees("checkout", "web-9:4719")
        holder.signal(signal.SIGKILL)
        scene.sees("checkout", "web-1:4711")
    finally:
        taken.set()
        holder.close()
        waiter.join()


def test_a_namespace_shows_its_engine_a_long_name_and_no_holder_of_a_finished_key(scene: Scene) -> None:
    key = "charge:customer-8c1f6f0e-5d3a-4a8e:order-0b7e2c44-91aa-4f10:7"
    with holdfast.connect(scene.server.url, namespace="shop") as hf, hf.lock("stock", ttl_s=600), Browser() as browser:
        hf.once(key).call(int)
        open_console(browser, scene.on, "--namespace", "shop")
        browser.until("document.querySelector('#confirm').open")
        browser.type(TOKEN)
        browser.press("Enter")
        browser.until(f"{ROWS}[1]?.includes('nobody: done') && {TOP}[0].startsWith('held1waiting')")
        header = browser.run("document.querySelector('#engine').textContent")
        assert header == f"{scene.server.url} (shared between machines), namespace shop"
        name = "document.querySelectorAll('#list tbody .name button')[1]"
        assert browser.run(f"{name}.scrollHeight <= 29 && {name}.scrollWidth <= {name}.clientWidth")
        assert browser.run(f"{name}.closest('tr').offsetHeight") == 28


def test_the_filter_leaves_what_matches(scene: Scene) -> None:
    scene.filter("gpu web-1")
    scene.browser.until("document.querySelector('#count').textContent.startsWith('3 of 4')")
    rows = scene.browser.run(ROWS)
    assert len(rows) == 3
    assert all("gpu" in row for row in rows)


def test_names_are_shown_as_text_and_never_become_html(scene: Scene) -> None:
    scene.filter("script")
    scene.sees(NASTY)
    assert scene.browser.run("document.querySelectorAll('body script, img').length") == 0
    assert "mine" not in scene.browser.run("document.title")


def test_invisible_characters_in_a_name_do_not_reverse_the_text(scene: Scene) -> None:
    scene.filter("gnp")
    scene.sees("\N{REPLACEMENT CHARACTER}gnp.exe", "web-1:4711")


def test_a_claim_is_evicted_by_keyboard_behind_a_confirmation_and_the_token(scene: Scene) -> None:
    browser, lease = scene.browser, scene.stuck
    scene.filter("stuck")
    scene.sees("stuck", "web-2:4712")
    browser.tab_to("#list tbody button")
    browser.press("Enter")
    browser.until("document.querySelector('#detail').open")
    browser.tab_to("#detail td button")
    browser.press("Enter")
    browser.until("document.querySelector('#confirm').open")
    browser.run("document.querySelector('#token').select()")
    browser.type("a wrong token")
    browser.press("Enter")
    browser.until("document.querySelector('#problem').textContent.startsWith('the access token is missing or wrong')")
    assert browser.run("sessionStorage.getItem('token')") == TOKEN  # the page's own requests go on with it
    browser.run("document.querySelector('#token').select()")
    browser.type(TOKEN)
    browser.press("Enter")
    browser.until("document.querySelector('#notice').textContent.includes('evicted web-2:4712 from lock:stuck')")
    browser.until("!document.querySelector('#confirm').open")
    with pytest.raises(holdfast.LeaseLost):
        lease.release()
    browser.press("Escape")
    browser.until("!document.querySelector('#detail').open")


def test_an_election_is_handed_over_to_who_stands_by(scene: Scene) -> None:
    browser, leaves = scene.browser, scene.backup
    leaves.on_hand_over(lambda request: leaves.resign())
    follows = threading.Thread(target=lambda: scene.kept.append(scene.webs[2].election("backup").campaign()))
    follows.start()
    browser.until("document.querySelectorAll('#elections td button').length == 1")
    cells = "[...document.querySelectorAll('#elections td:nth-child(n + 3)')]"
    browser.resize(1160, 900)
    cut = browser.run(f"{cells}.filter(cell => cell.scrollWidth > cell.clientWidth).map(cell => cell.textContent)")
    browser.resize(1440, 900)
    assert cut == []
    browser.click("#elections td button")
    browser.until("document.querySelector('#confirm').open")
    browser.run(f"document.querySelector('#token').value = {json.dumps(TOKEN)}")
    browser.click("#proceed")
    browser.until("document.querySelector('#notice').textContent.includes('web-3:4713 leads election:backup')")
    browser.until("!document.querySelector('#confirm').open")
    follows.join()


def test_a_node_is_drained_after_what_would_move_was_shown(scene: Scene) -> None:
    browser = scene.browser
    browser.until("document.querySelectorAll('#stores td button').length == 4")
    browser.click("#stores td button")
    browser.until("document.querySelector('#confirm').open")
    browser.run(f"document.querySelector('#token').value = {json.dumps(TOKEN)}")
    browser.click("#proceed")
    browser.until("document.querySelector('#proceed').textContent == 'Drain'")
    assert "r1" in browser.run("document.querySelector('#confirm-text').textContent")
    browser.click("#proceed")
    browser.until("document.querySelector('#stores tbody tr').textContent.includes('drained')")


@pytest.mark.slow
def test_partitions_move_on_the_ring_when_a_member_leaves(scene: Scene) -> None:
    def owns() -> str:
        return (
            "[...document.querySelectorAll('#partitions .beside tbody tr')].map(row => row.cells[2].textContent).join()"
        )

    scene.browser.until(f"{owns()} == '32,32,32'")
    fourth = holdfast.connect(scene.server.url, owner="web-4:4714")
    share = fourth.partitions("orders", 96).join(name="web-4")
    scene.browser.until(f"{owns()} == '24,24,24,24'")
    scene.browser.until(f"{TOP}[0].includes('members4')")  # the fourth is in no group
    share.leave()
    fourth.close()
    scene.browser.until(f"{owns()} == '32,32,32'")


def test_pictures_for_the_docs(scene: Scene, tmp_path: Path) -> None:
    folder = Path(os.environ.get("HOLDFAST_PICTURES", tmp_path))
    scene.filter("")
    scene.browser.run("document.querySelector('#filter').dispatchEvent(new Event('input'))")
    scene.browser.run("document.activeElement.blur()")
    scene.browser.until("document.querySelectorAll('.uplot').length == 2")
    scene.browser.until("!document.querySelector('#count').textContent.includes('of')")
    if "HOLDFAST_PICTURES" in os.environ:
        time.sleep(30)  # so that the charts have something to show
    scene.browser.resize(1200, 760)
    for dark in (False, True):
        scene.browser.dark(dark)
        paper = "rgb(13, 17, 23)" if dark else "rgb(255, 255, 255)"
        scene.browser.until(f"getComputedStyle(document.body).backgroundColor == '{paper}'")
        picture = folder / f"console-{'dark' if dark else 'light'}.png"
        scene.browser.picture(picture)
        assert picture.stat().st_size > 20_000
    scene.browser.dark(False)
    scene.browser.resize(1440, 900)


@pytest.mark.slow
def test_an_engine_that_is_away_is_said_and_the_page_goes_on_by_itself(scene: Scene) -> None:
    browser = scene.browser
    scene.server.pause()
    browser.until("document.querySelector('#status').textContent == 'the engine does not answer'")
    assert browser.run("document.body.classList.contains('old')")
    assert browser.run("document.querySelectorAll('#groups tbody tr').length") == 3
    scene.server.restart()
    browser.until("document.querySelector('#status').textContent == 'live' && !document.body.classList.contains('old')")


def test_nothing_was_asked_for_outside_and_the_browser_had_no_complaint(scene: Scene) -> None:
    assert [url for url in scene.browser.requested if not url.startswith(scene.url)] == []
    refused = [one for one in scene.browser.complaints if "401" in one]
    assert len(refused) == 2  # before the token was entered, and with the wrong token
    assert [one for one in scene.browser.complaints if one not in refused] == []
