"""What hooks, metrics and traces show of `Client.batched`, on threads, asyncio and trio."""

import contextlib
import contextvars
from functools import partial

import pytest
from anyio.from_thread import start_blocking_portal
from opentelemetry.trace import StatusCode

import holdfast
from holdfast import AcquireTimeout, BatchFailed, LeaseLost, Misuse, TooManyWaiters, hooks
from holdfast.hooks.batches import ItemReporter, TracesBatches
from holdfast.model import Claim
from tests.support.batches import LONG_S, Gate, Shop, errors, results, until
from tests.support.lease_lives import Observed, ended, lives
from tests.support.scripted import LOCK

TENANT = contextvars.ContextVar("tenant", default=None)
SET_BY_HOOK = contextvars.ContextVar("set_by_hook", default=None)


class ObservedShop(Shop):
    """A shop with all hooks. ``tenants`` has each event's kind, and the tenant that the hooks saw with it."""

    def __init__(self, url, portal, stack):
        self.observed = Observed()
        self.tracer = self.observed.tracing.get_tracer("shop")
        self.tenants = []
        super().__init__(url, portal, stack, hooks=[*self.observed.hooks, self._note_tenant])

    def _note_tenant(self, event):
        self.tenants.append((event.kind, TENANT.get()))
        SET_BY_HOOK.set(event.kind)

    def as_request(self, call):
        """Return ``call`` as a request makes it: with a span, and with its item as the tenant."""

        @contextlib.contextmanager
        def request(item):
            with TENANT.set(item), self.tracer.start_as_current_span(f"request {item}"):
                yield

        def blocking(item):
            with request(item):
                return call(item)

        async def awaiting(item):
            with request(item):
                return await call(item)

        return blocking if self.portal is None else awaiting

    def value(self, metric, **labels):
        return self.observed.value(metric, engine="sqlite", **labels)

    @property
    def gauges(self):
        """The number of waiters according to Prometheus and to OpenTelemetry."""
        points = self.observed.points("holdfast.lease.count")
        in_opentelemetry = sum(point.value for point in points if point.attributes["holdfast.state"] == "waiting")
        return self.value("holdfast_leases_waiting"), in_opentelemetry

    def wait_for_waiters(self, number):
        until(lambda: self.value("holdfast_leases_waiting") == number)
        until(lambda: self.gauges == (number, number))

    def finished_lives(self):
        """Wait until all gauges are back at 0, and return the lives that the hooks have seen."""
        self.wait_for_waiters(0)
        until(lambda: self.value("holdfast_leases_waiting_inside") == self.value("holdfast_leases_held") == 0)
        until(lambda: len(self.tenants) == len(self.observed.events))
        return ended(self.observed.events)


@pytest.fixture(params=["threads", "asyncio", "trio"])
def shop(request, tmp_path, caplog):
    with contextlib.ExitStack() as stack:
        portal = None if request.param == "threads" else stack.enter_context(start_blocking_portal(request.param))
        yield ObservedShop(f"sqlite:///{tmp_path / 'locks.db'}", portal, stack)
    failures = [record for record in caplog.get_records("call") if record.name.startswith(("holdfast.hooks", "open"))]
    assert failures == []


def test_a_batch_is_one_lease_and_its_size_is_in_events_metrics_and_logs(shop, caplog):
    caplog.set_level("DEBUG", "holdfast.lease")
    gate = Gate()
    results(shop.in_one_batch(gate.caller(shop), range(7)))
    shop.start(gate.caller(shop), 7).result(LONG_S)

    assert shop.finished_lives() == ["waiting held batch released", "held batch released"]
    batches = [event for event in shop.observed.events if event.kind == "batch"]
    assert [event.size for event in batches] == [7, 1]
    assert [event.token for event in batches] == [lease.token for lease in gate.leases]
    assert all(isinstance(event, hooks.BatchEvent) and len(event) == len(hooks.Event._fields) for event in batches)
    assert shop.value("holdfast_lease_events_total", event="batch") == 2
    assert shop.value("holdfast_batch_size_sum") == 8
    assert [shop.value("holdfast_batch_size_bucket", le=bound) for bound in ("1.0", "5.0", "10.0")] == [1, 1, 2]
    (sizes,) = shop.observed.points("holdfast.batch.size")
    assert (sizes.count, sizes.sum) == (2, 8)
    logged = [record for record in caplog.records if getattr(record, "holdfast_event", "") == "batch"]
    assert [record.holdfast_batch_size for record in logged] == [7, 1]
    assert logged[0].getMessage().endswith(": size=7")


def test_items_count_as_waiters_until_a_batch_takes_them(shop):
    gate = Gate(is_open=False)
    with shop.other.lock("x"):
        futures = [shop.queue(gate.caller(shop, max_size=3), item) for item in range(5)]
        shop.wait_for_waiters(5)
    until(lambda: gate.batches)
    shop.wait_for_waiters(2)
    gate.opened.set()
    results(futures)
    shop.finished_lives()
    assert gate.batches == [(0, 1, 2), (3, 4)]


def test_the_function_and_the_events_from_held_on_share_a_context_that_is_no_callers(shop):
    seen = []

    def function(lease, items):
        seen.append((TENANT.get(), SET_BY_HOOK.get()))
        return items

    call = partial(shop.hf.batched("x").call, shop.function(function))
    results(shop.in_one_batch(shop.as_request(call), "abc"))
    shop.finished_lives()
    assert shop.tenants == [("waiting", "a"), ("held", None), ("batch", None), ("released", None)]
    assert seen == [(None, "batch")]


def test_callers_that_give_up_or_are_refused_are_reported_in_their_own_contexts(shop):
    gate = Gate()

    def request(**options):
        return shop.as_request(gate.caller(shop, **options))

    with shop.other.lock("x"):
        leader = shop.queue(request(timeout_s=0.5), "leader")
        heir = shop.queue(request(), "heir")
        follower = shop.queue(request(timeout_s=0.05), "follower")
        assert [type(error) for error in errors([leader, follower])] == [AcquireTimeout] * 2
        shop.wait_for_waiters(1)
        assert isinstance(shop.start(request(max_waiters=1), "refused").exception(LONG_S), TooManyWaiters)
    assert heir.result(LONG_S) == "heirheir"

    shop.finished_lives()
    kinds_by_tenant = {}
    for kind, tenant in shop.tenants:
        kinds_by_tenant.setdefault(tenant, []).append(kind)
    assert kinds_by_tenant == {
        "leader": ["waiting", "gave_up"],
        "follower": ["waiting", "gave_up"],
        "refused": ["refused"],
        "heir": ["waiting"],
        None: ["held", "batch", "released"],
    }


@pytest.mark.parametrize("shop", ["asyncio", "trio"], indirect=True)
def test_a_cancelled_caller_gives_up_unless_a_batch_has_taken_its_item(shop):
    gate = Gate(is_open=False)
    with shop.other.lock("x"):
        futures = [shop.queue(gate.caller(shop), item) for item in range(4)]
        shop.wait_for_waiters(4)
        futures[1].cancel()
        futures[0].cancel()
        until(lambda: lives(shop.observed.events).count("waiting gave_up") == 2)
        shop.wait_for_waiters(2)
    until(lambda: gate.batches)
    futures[2].cancel()
    futures[3].cancel()
    gate.opened.set()
    until(lambda: shop.observed.finished("batch lock"))
    assert sorted(shop.finished_lives()) == ["waiting gave_up", "waiting gave_up", "waiting held batch released"]


def test_closing_the_client_leaves_no_waiter_in_the_gauges(shop):
    with shop.other.lock("x"):
        call = Gate().caller(shop)
        futures = [shop.queue(call, item) for item in range(3)]
        shop.wait_for_waiters(3)
        shop.close()
        assert [type(error) for error in errors(futures)] == [Misuse] * 3
    assert shop.finished_lives() == ["waiting gave_up"] * 3


def test_the_span_of_a_batch_links_to_its_callers_and_is_the_parent_of_the_functions_spans(shop):
    def function(lease, items):
        shop.tracer.start_span("UPDATE stock").end()
        return items

    call = partial(shop.hf.batched("x").call, shop.function(function))
    results(shop.in_one_batch(shop.as_request(call), "abc"))
    assert shop.start(call, "untraced").result(LONG_S) == "untraced"

    batch, next_batch = shop.observed.finished("batch lock")
    requests = [shop.observed.finished(f"request {item}")[0].context for item in "abc"]
    assert [link.context for link in batch.links] == requests
    assert not next_batch.links
    assert batch.parent is next_batch.parent is None
    assert batch.context.trace_id not in [request.trace_id for request in requests]
    assert batch.attributes["holdfast.batch.size"] == 3
    assert batch.status.status_code is StatusCode.UNSET
    for name in ("UPDATE stock", "hold lock"):
        assert [span.parent for span in shop.observed.finished(name)] == [batch.context, next_batch.context]


@pytest.mark.parametrize(
    ("function", "raised", "error_type"),
    [
        (lambda lease, items: 1 / 0, BatchFailed, "ZeroDivisionError"),
        (lambda lease, items: None, Misuse, "Misuse"),
        (lambda lease, items: [LeaseLost("of one item")], LeaseLost, None),
    ],
)
def test_the_span_is_an_error_only_if_the_whole_batch_has_failed(shop, function, raised, error_type):
    assert isinstance(shop.start(shop.hf.batched("x").call, shop.function(function), 1).exception(LONG_S), raised)
    (span,) = shop.observed.finished("batch lock")
    assert span.attributes.get("error.type") == error_type
    assert span.status.status_code is (StatusCode.ERROR if error_type else StatusCode.UNSET)


def test_a_program_without_batches_has_no_series_for_them():
    observed = Observed()
    with holdfast.connect("memory://", hooks=observed.hooks) as hf, hf.lock("x"):
        pass
    assert ended(observed.events) == ["held released"]
    assert "batch" not in str([metric.samples for metric in observed.registry.collect()])
    assert "batch" not in str([point.attributes for point in observed.points("holdfast.lease.events")])
    assert "holdfast.batch.size" not in observed.metrics()


@pytest.mark.parametrize(("has_runner", "life"), [(False, "gave_up"), (True, "held lost")])
def test_a_lease_that_is_lost_before_its_batch_begins_was_held_only_if_a_runner_has_it(has_runner, life):
    events = []
    claim = Claim("c", 1, 15.0)
    reporter = ItemReporter((events.append,), "memory", float, LOCK, claim)
    reporter.start_reporting()
    reporter.step("held", LOCK, claim, 1)
    if has_runner:
        reporter.take_over()
    reporter.step("lost", LOCK, claim, 1)
    assert ended(events) == [life]


def test_a_tracer_that_raises_does_not_fail_the_batch(caplog):
    class Broken(TracesBatches):
        def __call__(self, event):
            pass

        def trace_batch(self, event, callers):
            raise OSError

    with holdfast.connect("memory://", hooks=[Broken()]) as hf:
        assert hf.batched("x").call(lambda lease, items: items, 5) == 5
    assert "a hook raised an error while handling the event batch" in caplog.text
