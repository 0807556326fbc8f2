"""The ledger of partitions tells a late revocation from one without an assignment."""

from types import SimpleNamespace

from tests.support.ledger import Ledger


def test_a_revocation_may_come_after_the_next_assignment_but_only_once() -> None:
    ledger, lease = Ledger(), SimpleNamespace(is_held=True, token=1)
    first, second = ledger.callbacks("first"), ledger.callbacks("second")
    first["on_assigned"](0, lease)
    assert ledger.moved() == {0}
    lease.is_held = False
    second["on_assigned"](0, SimpleNamespace(is_held=True, token=2))
    first["on_revoked"](0)
    assert ledger.wrong == []
    first["on_revoked"](0)
    assert ledger.wrong == ["0 was taken from first, who never had it"]
