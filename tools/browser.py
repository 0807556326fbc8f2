"""A browser for tests and pictures: Chromium without a window, controlled by the DevTools protocol over a pipe."""

import base64
import json
import os
import select
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, Self

PROGRAMS = ("chromium", "chromium-browser", "google-chrome", "google-chrome-stable")
PATIENCE_S = 40.0
"""How many seconds to wait for the browser, or for a condition in a page."""

START_WITH_PIPES = """
import os, sys
pipes = [os.dup(int(one)) for one in sys.argv[1:3]]
for pipe, wanted in zip(pipes, (3, 4)):
    os.dup2(pipe, wanted)
    os.set_inheritable(wanted, True)
os.execv(sys.argv[3], sys.argv[3:])
"""
"""The source of a small Python script that launches Chromium. It first moves two pipes to the file descriptors 3 and 4.
Chromium reads DevTools commands from 3, and writes its replies to 4.
"""


def program() -> str:
    """Return the path of Chromium. Raise `FileNotFoundError` if it is not installed."""
    for name in PROGRAMS:
        if found := shutil.which(name):
            return found
    raise FileNotFoundError("Chromium is not installed (on Debian: apt install chromium)")


class Browser:
    """One page in a browser of its own, which can reach this machine only.

    ``complaints`` lists the errors and warnings of the page, and ``requested`` the URLs that it requested.
    """

    def __init__(self, *, width: int = 1440, height: int = 900) -> None:
        found = program()
        self.complaints: list[str] = []
        self.requested: list[str] = []
        self._profile = tempfile.TemporaryDirectory(prefix="holdfast-browser-", ignore_cleanup_errors=True)
        browser_reads, self._write = os.pipe()
        self._read, browser_writes = os.pipe()
        self._buffer, self._number = b"", 0

        self.process = subprocess.Popen(
            [
                *(sys.executable, "-c", START_WITH_PIPES, str(browser_reads), str(browser_writes)),
                found,
                "--headless=new",
                "--no-sandbox",  # Chromium's sandbox does not work for root, nor in containers
                "--disable-gpu",
                "--disable-dev-shm-usage",
                "--no-first-run",
                "--hide-scrollbars",
                "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
                "--remote-debugging-pipe",
                f"--user-data-dir={self._profile.name}",
                f"--window-size={width},{height}",
                "about:blank",
            ],
            pass_fds=(browser_reads, browser_writes),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        os.close(browser_reads)
        os.close(browser_writes)
        self._session = ""
        targets = self.call("Target.getTargets")["targetInfos"]
        page = next(one["targetId"] for one in targets if one["type"] == "page")
        self._session = self.call("Target.attachToTarget", targetId=page, flatten=True)["sessionId"]
        for domain in ("Page", "Runtime", "Log", "Network"):
            self.call(f"{domain}.enable")
        self.resize(width, height)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.process.kill()
        self.process.wait()
        os.close(self._write)
        os.close(self._read)
        self._profile.cleanup()

    def call(self, method: str, **parameters: Any) -> dict[str, Any]:
        """Send one command of the DevTools protocol, and return its result. Raise `RuntimeError` if it fails."""
        self._number += 1
        message: dict[str, Any] = {"id": self._number, "method": method, "params": parameters}
        if self._session:
            message["sessionId"] = self._session
        os.write(self._write, json.dumps(message).encode() + b"\0")
        until = time.monotonic() + PATIENCE_S
        while True:
            message = self._receive(until)
            if message.get("id") == self._number:
                if "error" in message:
                    raise RuntimeError(f"{method}: {message['error']['message']}")
                return message["result"]  # type: ignore[no-any-return]
            self._record(message)

    def _receive(self, until: float) -> dict[str, Any]:
        while b"\0" not in self._buffer:
            if not select.select([self._read], [], [], max(0.0, until - time.monotonic()))[0]:
                raise TimeoutError(f"the browser did not answer within {PATIENCE_S:g} s")
            data = os.read(self._read, 1 << 20)
            if not data:
                raise ConnectionError("the browser has closed its connection")
            self._buffer += data
        message, _, self._buffer = self._buffer.partition(b"\0")
        return json.loads(message)  # type: ignore[no-any-return]

    def _record(self, event: dict[str, Any]) -> None:
        """Keep the errors, warnings and requests that the browser reports."""
        details = event.get("params", {})
        match event.get("method"):
            case "Runtime.exceptionThrown":
                error = details["exceptionDetails"]
                self.complaints.append(error.get("exception", {}).get("description", error["text"]))
            case "Runtime.consoleAPICalled" if details["type"] in ("error", "warning", "assert"):
                self.complaints.append(" ".join(str(one.get("value")) for one in details["args"]))
            case "Log.entryAdded" if details["entry"]["level"] in ("error", "warning"):
                self.complaints.append(f"{details['entry']['text']} {details['entry'].get('url', '')}")
            case "Network.requestWillBeSent":
                self.requested.append(details["request"]["url"])
            case _:
                pass

    # -- what a user does

    def go(self, url: str) -> None:
        """Open ``url`` in the browser, and wait until the page's HTML has been parsed. Images may still be loading."""
        self.call("Page.navigate", url=url)
        self.until("document.readyState != 'loading'")

    def run(self, script: str) -> Any:
        """Run JavaScript in the page, and return its value. The value of a promise is awaited."""
        done = self.call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in done:
            raise RuntimeError(done["exceptionDetails"].get("exception", {}).get("description", "the script failed"))
        return done["result"].get("value")

    def until(self, script: str, patience_s: float = PATIENCE_S) -> Any:
        """Wait until ``script`` has a true value in the page, and return that value."""
        until = time.monotonic() + patience_s
        while not (found := self._look(script)):
            if time.monotonic() > until:
                text = self.run("document.body.innerText")
                raise TimeoutError(f"not true within {patience_s:.0f} s: {script}\nthe text of the page: {text}")
            time.sleep(0.05)
        return found

    def _look(self, script: str) -> Any:
        """Run ``script``, or return None if the page is replaced meanwhile, as when it reloads itself."""
        try:
            return self.run(script)
        except RuntimeError as error:
            if "navigated or closed" not in str(error):
                raise
            return None

    def type(self, text: str) -> None:
        """Type ``text`` into the element that has the focus."""
        self.call("Input.insertText", text=text)

    def press(self, key: str) -> None:
        """Press and release a key, such as ``Enter`` or ``a``."""
        codes = {"Enter": 13, "Tab": 9, "Escape": 27, " ": 32}
        event = {"key": key, "code": key, "windowsVirtualKeyCode": codes.get(key, ord(key[0]))}
        text = {"Enter": "\r"}.get(key, key if len(key) == 1 else "")
        self.call("Input.dispatchKeyEvent", type="keyDown", **event, **({"text": text} if text else {}))
        self.call("Input.dispatchKeyEvent", type="keyUp", **event)

    def tab_to(self, selector: str) -> None:
        """Press Tab until an element that matches ``selector`` has the focus."""
        for _ in range(50):
            if self.run(f"document.activeElement.matches({json.dumps(selector)})"):
                return
            self.press("Tab")
        raise RuntimeError(f"the focus did not reach {selector} by pressing Tab")

    def click(self, selector: str) -> None:
        """Click with the mouse on the first element that matches ``selector``."""
        found = json.dumps(selector)
        self.run(f"document.querySelector({found}).scrollIntoView({{block: 'nearest'}})")
        x, y = self.run(
            f"(({{left, top, width, height}}) => [left + width / 2, top + height / 2])"
            f"(document.querySelector({found}).getBoundingClientRect())"
        )
        for kind in ("mousePressed", "mouseReleased"):
            self.call("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)

    def resize(self, width: int, height: int) -> None:
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)

    def dark(self, on: bool) -> None:
        """Switch the browser to dark mode, or to light mode if ``on`` is false. Web pages see this
        as ``prefers-color-scheme``.
        """
        feature = {"name": "prefers-color-scheme", "value": "dark" if on else "light"}
        self.call("Emulation.setEmulatedMedia", features=[feature])

    def picture(self, file: Path) -> None:
        """Write a screenshot of the visible part of the page to ``file``, as PNG."""
        file.write_bytes(base64.b64decode(self.call("Page.captureScreenshot", format="png")["data"]))
