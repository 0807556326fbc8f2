"""Without `--on-unsure`, the engine decides whether `holdfast lead` goes on while it is unsure."""

import dataclasses
from unittest import mock

import pytest
from click.testing import CliRunner

from holdfast._commands.cli import lead
from holdfast._commands.leadership.policy import RestartPolicy
from holdfast.engines.memory import MemoryEngine


@pytest.mark.parametrize(
    ("ends_with_connection", "options", "on_unsure"),
    [
        (False, [], "keep"),
        (False, ["--on-unsure", "stop"], "stop"),
        (True, [], "stop"),
        (True, ["--on-unsure", "keep"], "keep"),
    ],
)
def test_an_unsure_leader_stops_by_default_only_if_its_lease_ends_with_its_connection(
    ends_with_connection: bool, options: list[str], on_unsure: str, sqlite_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    capabilities = dataclasses.replace(MemoryEngine.capabilities, tied=ends_with_connection)
    monkeypatch.setattr(lead.Client, "capabilities", capabilities)
    with mock.patch.object(lead, "LeaderRunner") as runner:
        runner.return_value.run.return_value = 0
        result = CliRunner().invoke(lead.command, ["x", "--engine", sqlite_url, *options, "--", "true"])
    assert result.exit_code == 0, result.output
    given = (*runner.call_args.args, *runner.call_args.kwargs.values())
    assert [value.on_unsure for value in given if isinstance(value, RestartPolicy)] == [on_unsure]
