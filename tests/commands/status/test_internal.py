"""An overview leaves out the locks that holdfast takes for itself."""

import pytest

import holdfast
from holdfast._commands.status.listing import LockTotals, find
from holdfast._runtime.threads import drive
from holdfast.model import Claim, Turnstile

INTERNAL = {"assign:orders", "savestats:orders", "lock:each:job:thumbs", "lock:each:in:thumbs"}
OF_USERS = {"lock:assign", "lock:each:customer", "shared:reports"}


@pytest.mark.parametrize(
    ("prefix", "most", "expected"),
    [
        ("", 20, OF_USERS),
        ("", None, OF_USERS | INTERNAL),
        ("assign:", 20, {"assign:orders"}),
    ],
)
def test_internal_locks_are_listed_only_on_request(
    sqlite_url: str, prefix: str, most: int | None, expected: set[str]
) -> None:
    with holdfast.connect(sqlite_url) as hf:
        for address in INTERNAL | OF_USERS:
            kind, _, name = address.partition(":")
            drive(hf.session.call(hf.session.engine.enter(Turnstile(kind, name, 1), Claim(address, 1, 600.0), False)))
        found = drive(find(hf.session, prefix, most))
    assert {turnstile.address for turnstile in found.turnstiles} == expected
    assert found.unlisted == LockTotals()
