"""List the Chinese documentation pages whose English originals have changed: ``python -m tools.translations``.

Each page in docs/zh ends with an HTML comment. The comment has a hash of the English text from
which the page was translated.

After you have updated the translations, run this tool with ``--write`` to store the new hashes.
"""

import hashlib
import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TRANSLATED = ROOT / "docs" / "zh"
MARK = re.compile(r"\n<!-- translated from (\S+) at (\w+) -->\n$")


def original_of(page: Path) -> Path:
    """Return the English page of which ``page`` is a translation."""
    return ROOT / "README.md" if page.name == "README.zh.md" else ROOT / "docs" / page.name


def mark_of(original: Path) -> str:
    """Return the HTML comment to put at the end of a translated documentation page.

    The comment has the path and a hash of ``original``, the English page. The hash reveals
    when that page changes later.
    """
    digest = hashlib.sha256(original.read_bytes()).hexdigest()[:12]
    return f"\n<!-- translated from {original.relative_to(ROOT).as_posix()} at {digest} -->\n"


def outdated() -> list[Path]:
    """Return the translated pages whose originals have changed since the translation."""
    return [page for page in pages() if not page.read_text(encoding="utf-8").endswith(mark_of(original_of(page)))]


def pages() -> list[Path]:
    return [ROOT / "README.zh.md", *sorted(TRANSLATED.glob("*.md"))]


def main() -> int:
    """List the Chinese documentation pages whose English originals have changed, and return 1 if there are any. With
    ``--write``, mark all pages as up to date.
    """
    if "--write" in sys.argv:
        for page in pages():
            text = MARK.sub("\n", page.read_text(encoding="utf-8")).rstrip() + "\n"
            page.write_text(text + mark_of(original_of(page)), encoding="utf-8")
    old = outdated()
    for page in old:
        print(f"{page.relative_to(ROOT)} is older than {original_of(page).relative_to(ROOT)}")
    return int(bool(old))


if __name__ == "__main__":
    sys.exit(main())
