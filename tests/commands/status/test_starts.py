"""An ordinary start is no failover."""

import json

from click.testing import CliRunner

import holdfast
from holdfast._commands.cli.status import command


def test_a_first_leader_is_listed_only_in_json(tmp_path):
    url = f"sqlite:///{tmp_path}/locks.db"

    def status(*options):
        return CliRunner().invoke(command, ["--engine", url, *options], catch_exceptions=False).stdout

    with holdfast.connect(url) as client:
        with client.election("e").campaign():
            assert "failover" not in status()
            assert status("--failovers") == "no failover is recorded\n"
            assert len(json.loads(status("--json"))["failovers"]) == 1
        with client.election("e").campaign():
            assert "last failovers" in status()
            assert status("--failovers").count("took: ") == 1
