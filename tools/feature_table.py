"""Writes the table of features by engine into docs/engines.md: ``python -m tools.feature_table``."""

import re
from collections.abc import Callable
from pathlib import Path

import holdfast

PAGE = Path(__file__).parents[1] / "docs" / "engines.md"

ENGINES = {
    "SQLite": "sqlite:////nowhere/locks.db",
    "Redis": "redis://127.0.0.1:1",
    "Redis quorum": "redis+quorum://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3",
    "PostgreSQL": "postgresql://127.0.0.1:1/db",
    "PostgreSQL with `ends_with_connection`": "postgresql://127.0.0.1:1/db?ends_with_connection=true",
    "etcd": "etcd://127.0.0.1:1",
    "ZooKeeper": "zookeeper://127.0.0.1:1",
    # One class gives all document stores their capabilities.
    "[document stores](other-engines.md#document-stores)": "consul://127.0.0.1:1",
}
"""No server is needed: a client knows its `Capabilities` before it connects."""

FEATURES: dict[str, Callable[[holdfast.Client], object]] = {
    "fair queue": lambda hf: hf.capabilities.fair,
    "semaphores, read-write locks": lambda hf: hf.capabilities.weighted,
    "groups, partitions, barriers": lambda hf: hf.capabilities.groups and hf.capabilities.cells,
    "`once`": lambda hf: hf.once("key"),
    "rate limits": lambda hf: hf.rate_limit("calls", 2, per_s=60),
    "`detach`": lambda hf: hf.capabilities.ttl_s is None and not hf.capabilities.tied,
    '`renewer="process"`': lambda hf: hf.capabilities.renewed_by_any,
}
"""Each function returns False, or raises `Unsupported`, if the engine lacks the feature."""


def has_feature(hf: holdfast.Client, feature: str) -> bool:
    try:
        return FEATURES[feature](hf) is not False
    except holdfast.Unsupported:
        return False


def table() -> str:
    rows = [["engine", *FEATURES], ["---"] * (1 + len(FEATURES))]
    for title, url in ENGINES.items():
        with holdfast.connect(url) as hf:
            rows.append([title, *("yes" if has_feature(hf, feature) else "**no**" for feature in FEATURES)])
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def page() -> str:
    """Return the page with the current table."""
    text = PAGE.read_text(encoding="utf-8")
    return re.sub(
        r"(?s)(?<=<!-- table: features -->\n).*?(?=<!-- end -->)", lambda _: f"\n{table()}\n\n", text, count=1
    )


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8", newline="\n")
