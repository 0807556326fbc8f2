"""Write a screenshot of a whole page: ``python -m tools.screenshot PAGE.html PICTURE.png [WIDTH [HEIGHT]]``."""

import sys
from collections.abc import Sequence
from pathlib import Path

from .browser import Browser

WIDTH, MOST_HEIGHT = 1160, 16_000


def take(page: Path, picture: Path, *, width: int = WIDTH, height: int | None = None, dark: bool = False) -> str:
    """Save a screenshot of the HTML file ``page`` as ``picture``. Return any errors and warnings
    that the page caused, as text.

    The picture is as tall as the page, unless the keyword argument ``height`` gives a height in pixels.
    """
    with Browser(width=width, height=height or 300) as browser:
        browser.dark(dark)
        browser.go(page.resolve().as_uri())
        browser.until("document.readyState == 'complete'")
        if height is None:
            browser.resize(width, min(browser.run("document.documentElement.scrollHeight"), MOST_HEIGHT))
        browser.picture(picture)
        return "\n".join(browser.complaints)


def main(arguments: Sequence[str]) -> int:
    page, picture, *size = arguments
    width, height = int(size[0]) if size else WIDTH, int(size[1]) if size[1:] else None
    try:
        complaints = take(Path(page), Path(picture), width=width, height=height)
    except FileNotFoundError as missing:
        print(f"no screenshot was made: {missing}", file=sys.stderr)
        return 0
    print(complaints or picture)
    return bool(complaints)


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))
