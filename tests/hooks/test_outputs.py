"""The names and values that the hooks for Prometheus, OpenTelemetry and logs report."""

import asyncio
import copy
import json
import logging
import os
import pickle
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF
from opentelemetry.trace import StatusCode
from prometheus_client import CollectorRegistry, Counter

from holdfast import AcquireTimeout, Misuse, hooks, sync
from holdfast._runtime.threads import drive
from holdfast.core.locks import lease as leases
from holdfast.core.locks.options import QUEUE, LockSpec
from holdfast.engines.memory import MemoryEngine
from holdfast.errors import install_command
from holdfast.hooks import KINDS
from holdfast.model import Claim
from tests.support import ROOT
from tests.support.apis import Api, go, held
from tests.support.lease_lives import Observed, ended, observed_run
from tests.support.scripted import LOCK, Runtime

# -- Prometheus


def test_names_are_no_labels_unless_a_way_from_them_to_few_words_is_given(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        for number in range(5):
            async with held(hf.lock(f"invoice:{number}")):
                pass

    plain = observed_run(api, scenario)
    names = {value for one in plain.registry.collect() for sample in one.samples for value in sample.labels.values()}
    assert not any("invoice" in name for name in names)
    assert plain.count("held") == 5

    observed = Observed(label=lambda name: name.partition(":")[0])
    api.run(scenario, hooks=observed.hooks)
    assert observed.count("held", name="invoice") == 5
    assert {point.attributes["holdfast.name"] for point in observed.points("holdfast.lease.events")} == {"invoice"}


def test_a_way_to_labels_that_is_no_good_costs_detail_and_not_memory() -> None:
    observed = Observed(label=lambda name: name)
    with sync.Client(MemoryEngine(), hooks=observed.hooks) as hf:
        for number in range(250):
            with hf.lock(f"{number}"):
                pass
    assert observed.count("held", name="199") == 1
    assert observed.count("held", name="200") is None
    assert observed.count("held", name="other") == 50
    assert observed.value("holdfast_leases_held", name="other") == 0


def test_a_loss_counts_as_an_increase_even_if_it_is_the_first(api: Api) -> None:
    observed = Observed()
    seen: list[float | None] = []

    async def scenario(hf: Any) -> None:
        lease = await go(hf.lock("x").acquire())
        seen.append(observed.count("lost"))
        assert observed.value("holdfast_leases_held") == 1
        lease.lose()
        seen.append(observed.count("lost"))
        assert observed.value("holdfast_leases_held") == 0

    api.run(scenario, hooks=observed.hooks)
    assert seen == [0, 1]


def test_waiters_are_seen_while_they_wait_and_their_waits_are_measured() -> None:
    observed = Observed()

    async def scenario(hf: Any) -> None:
        lease = await hf.lock("x").acquire()
        task = asyncio.create_task(hf.other().lock("x").acquire())
        await hf.clock.advance(3)
        assert observed.value("holdfast_leases_waiting") == 1
        assert [
            p.value for p in observed.points("holdfast.lease.count") if p.attributes["holdfast.state"] == "waiting"
        ] == [1]
        await lease.release()
        other = await task
        assert observed.value("holdfast_leases_waiting") == 0
        await hf.clock.advance(7)
        await other.release()

    Api("aio").run(scenario, hooks=observed.hooks)
    observed.assert_nothing_is_left()
    assert observed.value("holdfast_lease_wait_seconds_sum") == pytest.approx(3, abs=0.1)
    assert observed.value("holdfast_lease_held_seconds_sum") == pytest.approx(3 + 7, abs=0.1)
    (waits,) = observed.points("holdfast.lease.wait.duration")
    (holds,) = observed.points("holdfast.lease.hold.duration")
    assert (waits.count, holds.count) == (2, 2)
    assert waits.sum == pytest.approx(3, abs=0.1)
    assert holds.sum == pytest.approx(10, abs=0.1)
    assert waits.explicit_bounds[0] == 0.0005


def test_a_notebook_may_ask_for_the_hook_again() -> None:
    registry = CollectorRegistry()
    for label in (str.upper, None, None):
        with sync.Client(MemoryEngine(), hooks=[hooks.prometheus(registry, label=label)]) as hf, hf.lock("x"):
            pass
    labels = {"engine": "memory", "kind": "lock", "event": "held"}
    assert registry.get_sample_value("holdfast_lease_events_total", labels) == 2
    taken = CollectorRegistry()
    Counter("holdfast_lease_events", "Another program's.", registry=taken)
    with pytest.raises(Misuse, match="pass another registry"):
        hooks.prometheus(taken)


def test_processes_that_share_a_page_are_summed_while_they_live(tmp_path: Path) -> None:
    code = """
import subprocess, sys
from prometheus_client import CollectorRegistry, multiprocess
import holdfast
from holdfast import hooks
with holdfast.connect("memory://", hooks=[hooks.prometheus()]) as hf, hf.lock("x"):
    if sys.argv[1:]:
        subprocess.run([sys.executable, sys.argv[0]], check=True)
        page = CollectorRegistry()
        multiprocess.MultiProcessCollector(page)
        labels = {"engine": "memory", "kind": "lock"}
        print(page.get_sample_value("holdfast_leases_held", labels))
        print(page.get_sample_value("holdfast_lease_events_total", {**labels, "event": "held"}))
"""
    script = tmp_path / "page.py"
    script.write_text(code)
    (tmp_path / "figures").mkdir()
    env = {**os.environ, "PROMETHEUS_MULTIPROC_DIR": str(tmp_path / "figures")}
    run = subprocess.run([sys.executable, str(script), "first"], capture_output=True, text=True, check=False, env=env)
    assert run.stdout.split() == ["1.0", "2.0"], run.stderr


# -- OpenTelemetry


def test_a_hold_is_a_child_of_the_callers_span_and_a_free_lock_has_no_wait(api: Api) -> None:
    observed = Observed()
    tracer = observed.tracing.get_tracer("test")
    tokens: list[int] = []

    async def scenario(hf: Any) -> None:
        with tracer.start_as_current_span("request"):
            async with held(hf.lock("x")) as lease:
                await go(hf.clock.advance(5))
                hf.engine.unavailable(op="renew", times=1)
                await go(hf.clock.advance(6))
                tokens.append(lease.token)

    api.run(scenario, hooks=observed.hooks)
    observed.assert_nothing_is_left()
    (request,), (hold,) = observed.finished("request"), observed.finished("hold lock")
    assert observed.finished("wait lock") == []
    context: Any = request.get_span_context()
    assert hold.parent is not None
    assert hold.parent.span_id == context.span_id
    assert hold.status.status_code is StatusCode.UNSET
    assert hold.attributes is not None
    assert (hold.attributes["holdfast.name"], hold.attributes["holdfast.token"]) == ("x", *tokens)
    assert [event.name for event in hold.events] == ["renewed", "unsure", "renewed"]
    assert "the test made renew requests fail" in str(hold.events[1].attributes)
    assert hold.attributes["holdfast.end"] == "released"


def test_a_wait_begins_when_it_was_asked_for_and_a_hold_where_the_wait_ended() -> None:
    runtime = Runtime()
    observed = Observed()
    runtime.session.hooks = tuple(observed.hooks)
    runtime.ask(runtime.engine.enter(LOCK, Claim("holder", 1, 600.0), False))
    runtime.at(7.0, lambda: runtime.ask(runtime.engine.leave(LOCK, "holder", False)))
    claim_state = leases.new_claim_state(runtime.session, LockSpec(LOCK))
    drive(leases.acquire(runtime.session, claim_state, QUEUE, None))
    drive(runtime.session.release(claim_state))
    runtime.close()
    (wait,), (hold,) = observed.finished("wait lock"), observed.finished("hold lock")
    assert wait.start_time is not None
    assert wait.end_time is not None
    assert (wait.end_time - wait.start_time) / 1e9 == pytest.approx(7, abs=0.1)
    assert hold.start_time == wait.end_time


def test_the_span_of_a_lost_lease_or_a_failed_wait_is_an_error_with_its_reason(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        lease = await go(hf.lock("x").acquire())
        with pytest.raises(AcquireTimeout):
            await go(hf.other().lock("x").acquire(timeout_s=1))
        lease.lose()

    observed = observed_run(api, scenario)
    (hold,) = observed.finished("hold lock")
    assert hold.status.status_code is StatusCode.ERROR
    assert hold.status.description == "the test took it away"
    (gave_up,) = observed.finished("wait lock")
    assert gave_up.status.status_code is StatusCode.ERROR
    assert gave_up.attributes is not None
    assert gave_up.attributes["error.type"] == "gave_up"
    errors = [point.attributes.get("error.type") for point in observed.points("holdfast.lease.hold.duration")]
    assert errors == ["lost"]


def test_spans_that_nobody_samples_are_not_kept() -> None:
    observed = Observed(sampler=ALWAYS_OFF)
    with sync.Client(MemoryEngine(), hooks=observed.hooks) as hf, hf.lock("x"):
        assert observed.opentelemetry._holds == {}
    assert observed.spans.get_finished_spans() == ()
    assert len(ended(observed.events)) == 1


def test_a_hook_works_where_no_sdk_was_set_up() -> None:
    hook: Any = hooks.opentelemetry()
    with sync.Client(MemoryEngine(), hooks=[hook]) as hf, hf.lock("x"):
        pass
    assert hook._holds == {}


# -- logging


def test_a_log_handler_finds_the_event_itself(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG", "holdfast.lease")
    with sync.Client(MemoryEngine(), hooks=[hooks.log_events]) as hf, hf.lock("x"):
        pass
    told = [getattr(record, "event", None) for record in caplog.records]
    assert ended([event for event in told if event]) == ["held released"]
    assert caplog.records[0].message.startswith("lock:x held token=")


def test_a_log_record_has_fields_that_formatters_for_structured_logs_can_write(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """They write what is in the record's dictionary, beside fields of their own such as event and message."""
    caplog.set_level("DEBUG", "holdfast.lease")
    with sync.Client(MemoryEngine(), hooks=[hooks.log_events]) as hf, hf.lock("redis://user:secret@x\n") as lease:
        pass
    own = vars(logging.makeLogRecord({})).keys() | {"message", "asctime"}
    for record in caplog.records:
        sent: Any = pickle.loads(pickle.dumps(copy.copy(record)))  # as handlers with queues do it
        assert sent.event == record.event  # type: ignore[attr-defined]
        fields = {name: value for name, value in vars(sent).items() if name not in own}
        assert json.loads(json.dumps(fields)) == {
            "holdfast_event": sent.event.kind,
            "holdfast_kind": "lock",
            "holdfast_name": "redis://user:***@x\N{REPLACEMENT CHARACTER}",
            "holdfast_token": lease.token,
            "holdfast_claim": sent.event.claim.id,
            "holdfast_engine": "memory",
            "holdfast_elapsed_s": pytest.approx(sent.event.elapsed_s, abs=1e-6),
            "holdfast_why": "",
        }
    assert [record.funcName for record in caplog.records] == ["log_events"] * 2


# -- the page


def test_the_reference_names_every_kind_of_event_and_every_metric() -> None:
    page = (ROOT / "docs" / "reference" / "hooks.md").read_text()
    observed = Observed()
    with sync.Client(MemoryEngine(), hooks=observed.hooks) as hf, hf.lock("x"):
        pass
    named = set(re.findall(r"`(holdfast[\w.]+)`", " ".join(re.findall(r"^\|.*", page, re.MULTILINE))))
    kinds = set(re.findall(r"^(\w+)  ", page, re.MULTILINE))
    samples = {sample.name for metric in observed.registry.collect() for sample in metric.samples}
    assert set(KINDS) <= kinds
    assert {re.sub("_(bucket|sum|count)$", "", name) for name in samples if not name.endswith("_created")} <= named
    assert observed.metrics() <= named


# -- what is not installed


@pytest.mark.parametrize(
    ("extra", "library"), [("prometheus", "prometheus_client"), ("opentelemetry", "opentelemetry")]
)
def test_a_missing_library_is_misuse_that_names_the_extra(extra: str, library: str) -> None:
    code = f"""
import sys
sys.modules[{library!r}] = None
from holdfast import Misuse, hooks
try:
    hooks.{extra}()
except Misuse as wrong:
    print(wrong)
"""
    said = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout
    assert said.strip() == f"hooks.{extra}() needs the package {library}: {install_command(extra)}"


def test_hooks_load_no_library_that_is_not_used() -> None:
    code = "import sys, holdfast.hooks, holdfast.sync; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert "holdfast.hooks" in loaded
    assert not {"prometheus_client", "opentelemetry"} & set(loaded)
