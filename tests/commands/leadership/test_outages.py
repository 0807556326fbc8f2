"""How much of its lease `holdfast lead` spends on waiting for the engine, and how much on stopping its command."""

import os
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from unittest import mock

import pytest
from click.testing import CliRunner

from holdfast._commands.cli import lead
from holdfast._commands.leadership.policy import RestartPolicy
from holdfast._commands.leadership.term import LeadershipTerm
from holdfast._commands.processes.child import Child
from holdfast.core.claim_state import LEADERS_SHARE, trusted_s
from holdfast.core.locks.options import DEFAULT_TTL_S
from holdfast.core.patience import LONGEST_PAUSE_S

pytestmark = pytest.mark.skipif(os.name == "nt", reason="lead needs POSIX signals")

type UnsureTerm = Callable[..., LeadershipTerm]


def policy_of(url: str, options: tuple[str, ...]) -> RestartPolicy:
    with mock.patch.object(lead, "LeaderRunner") as runner:
        runner.return_value.run.return_value = 0
        result = CliRunner().invoke(lead.command, ["x", "--engine", url, *options, "--", "true"])
    assert result.exit_code == 0, result.output
    (policy,) = (value for value in runner.call_args.args if isinstance(value, RestartPolicy))
    return policy


@pytest.fixture
def unsure_term(sqlite_url: str) -> Iterator[UnsureTerm]:
    """Makes the term of a `lead` with these options. Its last renewal has failed, and its time stands still."""
    terms: list[LeadershipTerm] = []

    def make(*options: str, left_s: float, ttl_s: float = DEFAULT_TTL_S) -> LeadershipTerm:
        claim_state = mock.Mock(claim=SimpleNamespace(ttl_s=ttl_s))
        leadership = mock.Mock(state="UNSURE", remaining_s=left_s, _claim_state=claim_state)
        terms.append(LeadershipTerm(leadership, policy_of(sqlite_url, options), mock.Mock(stopping=""), ttl_s))
        return terms[-1]

    yield make
    for term in terms:
        term.resign(silently=False)


def test_by_default_cmd_outlasts_six_seconds_that_begin_just_before_a_renewal(unsure_term: UnsureTerm) -> None:
    # The worst case: the last retry fails just before the engine is back, and the longest pause follows.
    since_renewal_s = DEFAULT_TTL_S * LEADERS_SHARE + 6 + LONGEST_PAUSE_S
    reply_s = 0.4
    term = unsure_term(left_s=trusted_s(DEFAULT_TTL_S) - since_renewal_s - reply_s)
    assert term.why_stop() == ""
    assert Child("mark", term.limits, shares_group=False).follow_lease() > 0


@pytest.mark.parametrize(
    ("options", "ttl_s", "grace_s"),
    [((), 15, 5), ((), 60, 10), (("--grace", "10"), 15, 10), (("--grace", "8"), 15, 8), (("--grace", "0"), 15, 0)],
)
def test_an_outage_shortens_only_the_default_grace(
    unsure_term: UnsureTerm, options: tuple[str, ...], ttl_s: float, grace_s: float
) -> None:
    # SIGKILL comes half a second before the lease ends.
    assert unsure_term(*options, ttl_s=ttl_s, left_s=grace_s + 0.5).why_stop() == "unsure of the lease"
    assert unsure_term(*options, ttl_s=ttl_s, left_s=grace_s + 1).why_stop() == ""


def test_the_default_grace_is_ten_seconds_while_the_lease_lasts(sqlite_url: str) -> None:
    assert policy_of(sqlite_url, ()).grace_s == 10
