"""The document engine on stores that are slow, contended or throttled, and with cells larger than a document."""

import json
import random
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

import holdfast
from holdfast._commands.cli.engine_options import engine_options
from holdfast._commands.jobs.records import JobRecords
from holdfast.engines.document import Document, Throttled
from holdfast.engines.document.documents import Environment
from holdfast.engines.document.link_operations import LinkOperations
from holdfast.engines.document.links import call_backend
from holdfast.engines.document.names import key_of
from holdfast.engines.document.requests import Deadline
from holdfast.engines.document.steps import Call, Sleep, Wait
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.errors import Misuse, OutcomeUnknown, Unavailable
from holdfast.lab.servers import eventually
from holdfast.model import NEVER_S, Change, Fence, State
from tests.support.document_clients import LOCK, FaultyStore, Machine


class SlowStore(FaultyStore):
    """Takes ``write_s`` of its client's time for a write, and drops a write that times out."""

    write_s = 3.0

    def __init__(self) -> None:
        super().__init__()
        self.client = Machine(self)

    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        self.client.now += min(self.write_s, timeout_s)
        if timeout_s < self.write_s:
            raise TimeoutError("timed out")
        return super().write(key, text, version, timeout_s)

    def enter(self, give_up_in_s: float) -> State:
        """Make the first attempt of a client with the default patience."""
        one = self.client
        until = Deadline(lambda: one.now, 2.5, one.now + give_up_in_s)
        state: State = one._run(one.engine.enter(LOCK, one.claim("a"), False).body(one.client, until)).state
        return state


def test_a_lock_is_acquired_in_a_new_store_whose_writes_take_three_seconds() -> None:
    assert SlowStore().enter(40.0) is State.ADMITTED


def test_also_on_aws_whose_clients_round_their_timeouts_down(monkeypatch: pytest.MonkeyPatch) -> None:
    aws, store = pytest.importorskip("holdfast.engines.document.stores.aws"), SlowStore()
    clients, write = aws.AwsClients("s3", None, {}, "", "", bool), store.write
    monkeypatch.setattr(clients, "_new", float)  # a client is just its timeout
    monkeypatch.setattr(store, "write", lambda *args: write(*args[:-1], clients.get(args[-1])))
    assert store.enter(40.0) is State.ADMITTED


def test_one_lost_read_late_in_a_slow_operation_does_not_end_it(monkeypatch: pytest.MonkeyPatch) -> None:
    store = SlowStore()

    def read(key: str, timeout_s: float) -> Document | None:
        if key.startswith("queue."):
            monkeypatch.undo()
            store.client.now += timeout_s
            raise TimeoutError("timed out")
        return SlowStore.read(store, key, timeout_s)

    monkeypatch.setattr(store, "read", read)
    assert store.enter(60.0) is State.ADMITTED


@pytest.mark.parametrize(("write_s", "timeout_s", "most_s"), [(3.0, 7.0, 7.0), (1000.0, NEVER_S, 7.5)])
def test_a_slow_store_does_not_outlast_the_timeout_nor_a_hanging_one_the_patience(
    write_s: float, timeout_s: float, most_s: float
) -> None:
    store = SlowStore()
    store.write_s, began = write_s, store.client.now
    with pytest.raises(OutcomeUnknown):
        store.enter(timeout_s)
    assert store.client.now - began <= most_s + 0.01


@pytest.mark.parametrize(("asked_s", "most"), [(60.0, 1), (0.0, 1600), (float("nan"), 1600)])
def test_a_pause_that_the_store_asks_for_is_kept_across_calls(
    asked_s: float, most: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, sent = FaultyStore(), list[float]()
    one = Machine(store)
    one.enter("a")

    def write(*_: object) -> None:
        sent.append(one.now)
        assert len(sent) <= most
        raise Throttled(pause_s=asked_s)

    with monkeypatch.context() as patch:
        patch.setattr(store, "write", write)
        for _ in range(3):
            with pytest.raises(Unavailable):
                one.call(one.engine.leave(LOCK, "b", True))
    one.now += 90
    assert one.enter("c") is State.ADMITTED


@pytest.mark.parametrize(
    ("answer", "least_s"), [(None, 0.5), (Document("id\n", 1), 0.5), (Misuse("forbidden"), 0.5), (Throttled("", 9), 9)]
)
def test_a_store_that_refuses_to_wait_is_not_asked_without_a_pause(answer: object, least_s: float) -> None:
    environment = Environment(lambda: 0.0, lambda: 0.0, lambda: 0.0, "machine", lambda: "id", waits=True)
    link = LinkOperations(environment, "", "inbox", print)
    link.client.observed.watch(LOCK, None)  # an idle client does not wait
    _, hear = link.listen(print, lambda: None)
    step = next(hear)
    for _ in range(6):
        if isinstance(step, Call):
            step = hear.send({"wait": answer, "delete": False, "list": []}[step.method])
    assert isinstance(step, Sleep)
    assert step.pause_s >= least_s


@pytest.mark.parametrize("carrier", ["succeeds", "is cut off"])
def test_renewals_and_releases_ride_on_the_write_that_has_its_turn(carrier: str) -> None:
    store = FaultyStore()
    one = Machine(store)
    for id in "abc":
        one.enter(id)
    (renewal,) = one.engine.renew([(LOCK, one.claim("b"))])
    requests = one.engine.enter(LOCK, one.claim("d"), False), one.engine.leave(LOCK, "a", False), renewal
    first, release, renew = (request.body(one.client, one.deadline()) for request in requests)
    Machine(store).enter("other")
    step, writes = next(first), store.calls["write"]
    assert isinstance(next(release), Wait)
    assert isinstance(next(renew), Wait)
    while not (isinstance(step, Call) and step.method == "write" and store.calls["write"] > writes):
        step = first.send(call_backend(store, step) if isinstance(step, Call) else None)  # the first write is refused
    version = call_backend(store, step)
    if carrier == "succeeds":
        with pytest.raises(StopIteration):
            first.send(version)
        assert finished(release, True) is True
        assert finished(renew, True)["b"].state is State.ADMITTED
    else:
        first.close()
        with pytest.raises(OutcomeUnknown):  # and not "the lease was lost"
            one._run(resumed(release))


@pytest.mark.parametrize("ahead", ["slow", "failing"])
def test_an_update_waits_beyond_its_timeout_only_behind_one_that_gets_answers(ahead: str) -> None:
    one = Machine(FaultyStore())
    until = one.deadline()
    first = one.engine.enter(LOCK, one.claim("a"), False).body(one.client, until)
    second = one.engine.enter(LOCK, one.claim("b"), False).body(one.client, Deadline(lambda: one.now, 2.0, NEVER_S))
    next(first)
    next(second)
    until.is_failing = ahead == "failing"
    one.now = until.expected_at = one.now + 3.0
    if ahead == "slow":
        assert isinstance(second.send(True), Wait)
    else:
        with pytest.raises(Unavailable, match="timed out waiting"):
            second.send(True)


def finished(operation: Any, reply: object) -> Any:
    with pytest.raises(StopIteration) as end:
        operation.send(reply)
    return end.value.value


def resumed(operation: Any) -> Any:
    """Go on with an operation that waits for its turn."""
    reply: object = True
    while True:
        reply = yield operation.send(reply)


class SmallStore(FaultyStore):
    most_bytes = 5000

    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        assert len(text) <= self.most_bytes
        return super().write(key, text, version, timeout_s)


FENCE = Fence("lock:x", 1, "a", 1)


@pytest.mark.parametrize("fault", ["", "lose", "drop", "resend"])
def test_a_cell_holds_more_entries_than_a_document_and_leaves_nothing_when_it_is_dropped(fault: str) -> None:
    store, chance, expected = SmallStore(), random.Random(1), dict[str, bytes]()
    writer, reader = Machine(store), Machine(store)
    version = writer.call(writer.engine.open("c", FENCE)).version
    for number in range(120):
        key, create = f"k{chance.randrange(30)}", chance.random() < 0.3
        entry = None if chance.random() < 0.2 else chance.randbytes(chance.choice((10, 900, 900, 6000)))
        store.orders["write"] = [fault]
        reply = writer.call(writer.engine.put("c", FENCE, version, f"op{number}", b"v", [Change(key, entry, create)]))
        applies = key in expected if entry is None else not (create and key in expected)
        assert reply.applied == (applies,)
        if entry is None:
            expected.pop(key, None)
        elif applies:
            expected[key] = entry
        version = reply.version
        assert reader.call(reader.engine.read("c", [key])).entries.get(key) == expected.get(key)
    assert reader.call(reader.engine.read("c", None)).entries == expected
    stored = json.loads(store._documents[key_of("cell", "", "c")].text)
    assert stored["layout"] != 1, "releases that know no parts must refuse the cell"
    assert store.list("part.", "", 1.0) == sorted(stored["parts"])
    assert reader.call(reader.engine.drop("c"))
    assert store.list("", "", 1.0) == ["holdfast"]


def test_a_cell_gets_no_parts_unless_its_entries_need_the_room() -> None:
    store = SmallStore()
    one = Machine(store)
    version = one.call(one.engine.open("c", FENCE)).version
    with pytest.raises(Misuse, match="write a smaller value"):
        one.call(one.engine.put("c", FENCE, version, "1", random.Random(1).randbytes(9000), []))
    assert one.call(one.engine.put("c", FENCE, version, "2", b"v", [Change("k", b"v")])).accepted
    assert store.list("part.", "", 1.0) == []


def test_a_former_holder_that_writes_parts_late_does_not_harm_those_of_the_next() -> None:
    store, data = SmallStore(), random.Random(1).randbytes(9000)
    old, new, fence = Machine(store), Machine(store), Fence("lock:x", 2, "b", 1)
    version = old.call(old.engine.open("c", FENCE)).version
    late = old.engine.put("c", FENCE, version, "1", None, [Change("old", data)]).body(old.client, old.deadline())
    step = next(late)
    while not (step.method == "write" and step.args[0].startswith("cell.")):
        step = late.send(call_backend(store, step))
    reply = call_backend(store, step)  # the write succeeds, and then its client is paused
    version = new.call(new.engine.open("c", fence)).version
    assert new.call(new.engine.put("c", fence, version, "2", None, [Change("new", data)])).accepted
    with pytest.raises(StopIteration):  # noqa: PT012
        while True:
            reply = call_backend(store, late.send(reply))
    assert Machine(store).call(new.engine.read("c", None)).entries == {"old": data, "new": data}


def test_a_deleted_job_leaves_no_document() -> None:
    store = MemoryStore(tells_time=False, waits=False, watches=True)
    with holdfast.connect(store) as client:
        records = JobRecords(client, "job", ttl_s=600.0)
        _, share = records.enter(3, lambda state: records.members(state).join())
        with share, records.lock("in"), records.publishers().join():
            eventually(lambda: len(share.owned) == 3)
        eventually(lambda: all('"claims"' not in one.text for one in store._documents.copy().values()))
    with holdfast.connect(store) as client:
        JobRecords(client, "job").delete_unused()
        with pytest.raises(Misuse, match="there is no job"):
            JobRecords(client, "job").delete_unused()
    assert store.list("", "", 1.0) == ["holdfast"]


@pytest.mark.parametrize(
    ("words", "variable", "expected_s"), [([], None, 5), ([], "1m", 60), (["--patience", "9"], "1m", 9)]
)
def test_the_command_sets_the_patience(
    words: list[str], variable: str | None, expected_s: float, tmp_path: Path
) -> None:
    @click.command()
    @engine_options
    def command(client: holdfast.Client) -> None:
        assert client.session.patience_s == expected_s

    words = ["--engine", f"sqlite:///{tmp_path / 'locks.db'}", *words]
    result = CliRunner().invoke(command, words, env={"HOLDFAST_PATIENCE": variable}, catch_exceptions=False)
    assert result.exit_code == 0


def test_waits_that_are_given_up_do_not_fill_a_queues_document() -> None:
    store = FaultyStore()
    store.most_bytes = 8000
    one = Machine(store)
    one.enter("holder")
    for number in range(400):
        one.call(one.engine.leave(LOCK, f"given up {number}", True))
    assert one.enter("given up 399") is State.TOMBSTONED
    assert one.enter("next") is State.WAITING
