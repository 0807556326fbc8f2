"""The status as JSON."""

from holdfast._commands.status.document import lock_as_dict
from holdfast.model import ClaimView, Snapshot


def test_a_lock_counts_its_holders_and_waiters_and_lists_their_tokens() -> None:
    claims = tuple(ClaimView(f"c{token}", token, 1, token < 3, "host", b"", 1.0, 15.0) for token in range(1, 6))
    shown = lock_as_dict(Snapshot("semaphore", "api", 2, claims))
    assert (shown["capacity"], shown["holders"], shown["waiting"]) == (2, 2, 3)
    assert [claim["token"] for claim in shown["claims"]] == [1, 2, 3, 4, 5]
