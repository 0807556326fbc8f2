"""Read the production settings from the guide, so that what is rehearsed is what users copy."""

import re
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

GUIDE = Path(__file__).parents[3] / "docs" / "high-availability.md"
LEAD_GUIDE = GUIDE.with_name("command.md")


class Settings(NamedTuple):
    """The lines of the servers' configuration files, and the settings of the service."""

    redis: list[str]
    sentinel: list[str]
    zookeeper: list[str]
    variables: dict[str, str]
    lead_options: list[str]
    timeout_s: float

    @property
    def url_options(self) -> str:
        """The query string of the sentinels' URL."""
        return urlsplit(self.variables["HOLDFAST_URL"]).query


def _lead_options() -> list[str]:
    """Return the options that the systemd unit in the guide to `holdfast lead` gives the command."""
    found = re.search(r"^ExecStart=\S*holdfast lead \w+(.*) -- ", LEAD_GUIDE.read_text("utf-8"), re.MULTILINE)
    if found is None:
        raise ValueError(f"{LEAD_GUIDE} has no unit that starts `holdfast lead`")
    return found[1].split()


def read(guide: Path = GUIDE, heading: str = "Production settings") -> Settings:
    """Parse the section with this heading. Raises `ValueError` if a part of it is missing."""
    section = guide.read_text("utf-8").partition(f"\n## {heading}\n")[2].partition("\n## ")[0]

    def find(pattern: str) -> str:
        found = re.search(pattern, section, re.MULTILINE)
        if found is None:
            raise ValueError(f"the section {heading!r} of {guide} has nothing that matches {pattern}")
        return found[1]

    def lines_of(file: str) -> list[str]:
        return find(rf"^# {file}\n((?:\w.*\n)+)").splitlines()

    return Settings(
        redis=lines_of("redis.conf"),
        sentinel=lines_of("sentinel.conf"),
        zookeeper=lines_of("zoo.cfg"),
        variables=dict(re.findall(r"^export (\w+)='?([^'\s]+)", section, re.MULTILINE)),
        lead_options=_lead_options(),
        timeout_s=float(find(r"`timeout_s=([\d.]+)`")),
    )
