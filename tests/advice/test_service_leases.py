"""The advice works that `attach` gives for a lease from a service of PostgreSQL."""

import platform
from pathlib import Path
from urllib.parse import urlsplit

import pytest

import holdfast

pytestmark = pytest.mark.live


def test_a_lease_moves_to_another_machine_once_the_urls_name_the_host(
    postgres_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def connect_on(machine: str, url: str) -> holdfast.Client:
        monkeypatch.setattr(platform, "node", lambda: machine)
        return holdfast.connect(url)

    def move(name: str, url: str) -> None:
        with connect_on("web", url) as web, connect_on("worker", url) as worker:
            worker.attach(web.lock(name).acquire().detach()).release()

    port = urlsplit(postgres_url).port
    (tmp_path / "services").write_text(f"[shop]\nhostaddr=127.0.0.1\nport={port}\nuser=postgres\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    with pytest.raises(holdfast.Misuse, match="write the same host, port and database in both URLs"):
        move("first", "postgresql://?service=shop")
    move("second", f"postgresql://db.invalid:{port}/postgres?service=shop")
