"""Splits the check of tokens into the part that holds under all faults, and the part that needs mutual exclusion."""

from collections.abc import Sequence

from holdfast.lab.checkers import Verdict, tokens
from holdfast.lab.history import Event

from . import cohorts

ANY_NUMBER = 1 << 62


def check_tokens(events: Sequence[Event], records_asks: bool = True) -> list[Verdict]:
    """Return the verdicts "tokens" and "token order".

    The first demands that no token comes twice, and that each is above those that were held when its claim was made.
    The second demands that tokens rise in the order in which their holders learned of them.
    """
    events = cohorts.asked_with_claims(events)
    always = tokens.check(
        {**event, "capacity": ANY_NUMBER} if event["what"] == "start" else event
        for event in events
        if records_asks or event["what"] != "ask"
    )
    every, order = tokens.check(cohorts.without_evicted_heirs(events)), Verdict("token order")
    order.checked, reported = every.checked, [violation.events[-1] for violation in always.violations]
    for violation in every.violations:
        if violation.events[-1] not in reported:
            order.add(violation.kind, violation.text, *violation.events)
    return [always, order]
