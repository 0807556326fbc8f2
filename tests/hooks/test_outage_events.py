"""Events and metrics tell an outage from a busy lock, and a clean exit from a loss."""

import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest

from holdfast import AcquireTimeout, OutcomeUnknown, Unavailable, testing
from holdfast.hooks.event import ENDING
from tests.support.lease_lives import Observed

CALLS: dict[str, Callable[[Any], object]] = {
    "lock": lambda hf: hf.lock("x").acquire(timeout_s=1),
    "try": lambda hf: hf.lock("x").try_acquire(),
    "sticky": lambda hf: hf.lock("x", sticky=True).acquire(timeout_s=1),
    "set": lambda hf: hf.locks(["x"]).acquire(timeout_s=1),
    "election": lambda hf: hf.election("x").campaign(),
    "group": lambda hf: hf.group("x").join(),
    "once": lambda hf: hf.once("x", timeout_s=1).call(int),
    "once_per": lambda hf: hf.once_per("x", 3600).call(int),
}


def outages(observed: Observed) -> int:
    """Return the number of outages, on which the events and both kinds of metrics must agree."""
    count = sum(event.is_outage for event in observed.events)
    labels = {"engine": observed.events[0].engine}
    assert observed.registry.get_sample_value("holdfast_unavailable_total", labels) == count
    assert sum(point.value for point in observed.points("holdfast.unavailable")) == count
    return count


@pytest.mark.parametrize("call", CALLS)
def test_a_call_in_an_outage_gives_up_with_the_engines_error(call: str) -> None:
    observed = Observed()
    with testing.client(hooks=observed.hooks) as hf, hf.engine.unavailable(), pytest.raises(Unavailable) as raised:
        CALLS[call](hf)
    assert [(event.kind, event.why) for event in observed.events] == [
        ("gave_up", f"engine unavailable: {raised.value}")
    ]
    assert outages(observed) == 1


@pytest.mark.parametrize("call", ["lock", "sticky", "set", "once"])
def test_a_busy_lock_is_no_outage(call: str) -> None:
    observed = Observed()
    with testing.client(hooks=observed.hooks) as hf, hf.other().lock("x"), pytest.raises(AcquireTimeout):
        CALLS[call](hf)
    assert outages(observed) == 0


def test_a_record_that_cannot_be_written_is_an_outage_but_an_error_of_the_work_is_not() -> None:
    def fail() -> None:
        raise Unavailable("another service is down")

    observed = Observed()
    with testing.client(hooks=observed.hooks) as hf:
        with pytest.raises(Unavailable):
            hf.once("x").call(fail)
        assert outages(observed) == 0
        with pytest.raises(OutcomeUnknown):
            hf.once("x").call(lambda: bool(hf.engine.unavailable()))
        assert outages(observed) == 1


WORKER = """
import logging, threading, holdfast, holdfast.hooks
log = logging.getLogger("holdfast.lease")
log.setLevel(logging.DEBUG)
log.addFilter(lambda record: print(record.holdfast_event, flush=True))
hf = holdfast.connect("memory://", hooks=[holdfast.hooks.log_events])
leads = threading.Event()
def lead():
    with hf.election("scheduler", ttl_s=3600).campaign():
        leads.set()
        threading.Event().wait()
threading.Thread(target=lead, daemon=True).start()
leads.wait()
"""


def test_a_process_that_exits_while_a_thread_leads_logs_no_loss() -> None:
    assert subprocess.check_output([sys.executable, "-c", WORKER], text=True).split() == ["held", "released"]


@pytest.mark.parametrize(("why", "losses"), [(ENDING, 0), ("it expired", 1)])
def test_metrics_count_no_loss_for_an_exit(why: str, losses: int) -> None:
    events: list[Any] = []
    with testing.client(hooks=[events.append]) as hf:
        hf.lose(hf.lock("x").acquire())
    held, lost = events
    observed = Observed()
    for hook in observed.hooks:
        hook(held)
        hook(lost._replace(why=why))
    samples = [sample for metric in observed.registry.collect() for sample in metric.samples]
    counts = [sample for sample in samples if sample.name == "holdfast_lease_events_total"]
    assert sum(count.value for count in counts if count.labels["event"] == "lost") == losses
    points = observed.points("holdfast.lease.events")
    assert sum(point.value for point in points if point.attributes["holdfast.event"] == "lost") == losses
