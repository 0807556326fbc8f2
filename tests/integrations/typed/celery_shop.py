"""Tasks of Celery, as a user writes them. Type checkers find no error in them."""

# pyright: strict
# Celery has no type annotations of its own.
# pyright: reportMissingTypeStubs=false, reportUnknownMemberType=false, reportUnknownVariableType=false

from typing import assert_type

from celery import Celery

import holdfast
from holdfast.integrations.celery import current_lease, locked

app = Celery("shop", broker="redis://localhost")
hf = holdfast.connect()


@locked(hf, "invoice:{number}", on_busy="wait", timeout_s=3)
def charge(number: int) -> int:
    return current_lease().token + number


@locked(hf, "report", on_busy="skip")
def report(day: int) -> str:
    return str(day)


assert_type(charge(number=1), int)
assert_type(report(1), str | None)
task = app.task(charge)
