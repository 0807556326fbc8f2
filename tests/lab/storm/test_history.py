"""How the history of a storm is judged, and which violations its faults explain."""

import contextlib
import os
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from holdfast import HoldfastError
from holdfast.lab import history
from holdfast.lab.checkers import CHECKERS
from holdfast.lab.servers import aws, eventually
from holdfast.lab.storm.addresses import is_local
from holdfast.lab.storm.intended_effects import excused
from holdfast.lab.storm.nemesis import Nemesis
from holdfast.lab.storm.plan import StormPlan
from holdfast.lab.storm.recorder import Recorder
from holdfast.lab.storm.storm import judge
from holdfast.lab.storm.targets import StormTarget
from holdfast.sync import Client, connect
from holdfast.sync.eviction import FoundClaim, find_claims

LOCK = "lock:counter"
START = {"at": 0.0, "what": "start", "version": 1, "workload": "counter"}
END = {"at": 99.0, "what": "end"}


def held(id: str, token: int, start: float, end: float | None, key: str = LOCK) -> list[dict[str, Any]]:
    who = id.partition(".")[0]
    events: list[dict[str, Any]] = [
        {"at": start, "what": "ask", "who": who, "key": key, "id": id},
        {"at": start, "what": "own", "who": who, "key": key, "id": id, "token": token, "claim": f"claim of {id}"},
    ]
    if end is not None:
        events.append({"at": end, "what": "lost", "who": who, "key": key, "id": id, "why": "released"})
    return events


def incr(id: str, value: int, start: float, end: float, key: str = "cell counter") -> list[dict[str, Any]]:
    who = id.partition(".")[0]
    return [
        {"at": start, "what": "call", "who": who, "op": "incr", "key": key, "id": id},
        {"at": end, "what": "done", "who": who, "id": id, "value": value},
    ]


def test_who_was_killed_after_its_lease_had_run_out_had_it_until_then_only() -> None:
    ask, own = held("a.1", 1, 1.0, None)
    kept = {"at": 2.0, "what": "kept", "key": LOCK, "id": "a.1", "until": 4.0}
    killed = {"at": 8.0, "what": "killed", "who": "a", "until": 8.1}

    def overlaps(start: float) -> bool:
        events = [START, ask, {**own, "until": 3.0}, kept, *held("b.1", 2, start, 7.0), killed]
        return bool(CHECKERS["admission"](excused(events)).counts)

    assert (overlaps(3.5), overlaps(4.5)) == (True, False)


def test_an_evicted_holder_is_excused_until_it_is_told_and_nobody_else() -> None:
    two = [*held("a.1", 1, 1.0, 5.0), *held("b.1", 2, 3.0, 6.0)]
    evicted = {"at": 2.0, "what": "fault", "kind": "evict", "of": LOCK, "until": 2.5, "claims": ["claim of a.1"]}
    assert CHECKERS["admission"](excused([START, *two])).counts
    assert CHECKERS["admission"](excused([START, *two, evicted])).ok
    assert CHECKERS["admission"](excused([START, *two, {**evicted, "claims": ["another"]}])).counts
    assert CHECKERS["admission"](excused([START, *two, {**evicted, "at": 4.0}])).counts


def test_an_evicted_holder_that_goes_on_for_longer_than_a_lease_is_not_excused() -> None:
    two = [*held("a.1", 1, 1.0, 5.0), *held("b.1", 2, 3.0, 6.0)]
    evicted = {"at": 2.0, "what": "fault", "kind": "evict", "of": LOCK, "until": 2.5, "claims": ["claim of a.1"]}
    for ttl_s, excuses in ((2.6, True), (2.4, False)):
        assert CHECKERS["admission"](excused([{**START, "ttl_s": ttl_s}, *two, evicted])).ok is excuses


def test_a_waiter_that_is_evicted_as_it_waits_is_excused_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("holdfast.lab.storm.nemesis.EVICTED", ("waiter",))
    crew: Any = SimpleNamespace(write=history.Writer(tmp_path, "nemesis"))
    with connect(f"sqlite:///{tmp_path / 'engine'}") as client, ThreadPoolExecutor(1) as pool:
        holder = client.lock("counter").acquire()
        waits = pool.submit(client.lock("counter").acquire)
        eventually(lambda: len(find_claims(client, "lock", "counter", include_waiting=True)) == 2)
        waiter = find_claims(client, "lock", "counter", include_waiting=True)[1].claim.id
        nemesis = Nemesis(StormPlan(("counter",), ("evict",), 1.0, 2, 1), crew, client, [LOCK])
        nemesis._evict()
        holder.release()
        waits.result(30).release()
        nemesis._evict()
    first, second = history.read(tmp_path).events
    assert (first["claims"], first["waited"]) == ([], [waiter])
    assert (second["claims"], second["waited"]) == ([], [])


def test_an_evicted_holder_is_excused_whatever_token_its_evictor_saw(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As one may on a quorum, while a claim's token rises there."""

    def seen_rising(*of: Any, **more: Any) -> list[FoundClaim]:
        return [one._replace(claim=one.claim._replace(token=one.claim.token + 1)) for one in find_claims(*of, **more)]

    monkeypatch.setattr("holdfast.lab.storm.nemesis.find_claims", seen_rising)
    url = f"sqlite:///{tmp_path / 'engine'}"
    with contextlib.ExitStack() as stack:
        members: list[Client] = []
        for who in ("m1", "m2"):
            recorder = Recorder(history.Writer(tmp_path, who))
            members.append(stack.enter_context(connect(url, hooks=[recorder])))
            recorder.session = members[-1].session
        members[0].lock("counter", ttl_s=60.0).acquire()
        crew: Any = SimpleNamespace(write=history.Writer(tmp_path, "nemesis"))
        Nemesis(StormPlan(("counter",), ("evict",), 1.0, 2, 1), crew, members[1], [LOCK])._evict()
        members[1].lock("counter", ttl_s=60.0).acquire(timeout_s=30.0)
        events = history.read(tmp_path).events
    assert CHECKERS["admission"](events).counts == {"two at once": 1}
    assert CHECKERS["admission"](excused(events)).ok


def test_an_emptied_server_is_excused_for_who_held_and_for_what_stood_but_not_for_its_tokens() -> None:
    flush = {"at": 2.0, "what": "fault", "kind": "flush", "of": "server", "until": 2.1}
    events = [START, *held("a.1", 5, 1.0, 5.0), *held("b.1", 6, 3.0, 6.0), flush]
    assert CHECKERS["admission"](excused(events)).ok
    fell = [START, *held("a.1", 5, 1.0, 1.5), *held("b.1", 4, 3.0, 6.0), flush]
    assert CHECKERS["tokens"](excused(fell)).counts == {"token fell": 1}
    counted = [START, *incr("a.2", 1, 1.0, 1.1), *incr("b.2", 1, 3.0, 3.1), flush,
               {"at": 50.0, "what": "final", "of": "counter", "key": "cell counter", "value": 1}]  # fmt: skip
    assert CHECKERS["writes"](excused(counted)).ok
    again = [*counted, *incr("c.2", 1, 4.0, 4.1)]
    assert CHECKERS["writes"](excused(again)).counts["lost update"] == 1


FLUSH = {"at": 2.0, "what": "fault", "kind": "flush", "of": "server", "until": 2.1}


@pytest.mark.parametrize("own_at", [1.0, 2.5], ids=["held", "told later"])
def test_a_holder_that_goes_on_for_longer_than_a_lease_after_a_flush_is_not_excused(own_at: float) -> None:
    ask, own, lost = held("a.1", 5, own_at, 5.0)
    events = [{**ask, "at": 0.5}, own, lost, *held("b.1", 6, 3.0, 6.0), FLUSH]
    for ttl_s, excuses in ((3.0, True), (2.8, False)):
        assert CHECKERS["admission"](excused([{**START, "ttl_s": ttl_s}, *events])).ok is excuses


def test_a_permit_that_lasts_longer_than_a_lease_is_excused_for_its_period_after_a_flush() -> None:
    ask, own, lost = held("a.1", 5, 1.0, 5.0)
    events = [{**START, "ttl_s": 1.0}, ask, {**own, "ttl_s": 4.0}, lost, *held("b.1", 6, 3.0, 6.0), FLUSH]
    assert CHECKERS["admission"](excused(events)).ok


def test_an_evicted_holder_is_excused_for_one_ttl_of_the_run_whatever_its_own() -> None:
    ask, own, lost = held("a.1", 5, 1.0, 5.0)
    eviction = {**FLUSH, "kind": "evict", "claims": ["a"]}
    events = [ask, {**own, "claim": "a", "ttl_s": 4.0}, lost, *held("b.1", 6, 3.0, 6.0), eviction]
    for ttl_s, excuses in ((3.0, True), (1.0, False)):
        assert CHECKERS["admission"](excused([{**START, "ttl_s": ttl_s}, *events])).ok is excuses


def test_what_was_given_before_a_flush_and_told_after_it_is_excused_as_well() -> None:
    ask, own, lost = held("a.1", 5, 2.5, 5.0)
    events = [START, {**ask, "at": 1.0}, own, lost, *held("b.1", 6, 3.0, 6.0), FLUSH]
    assert CHECKERS["admission"](excused(events)).ok
    assert CHECKERS["admission"](excused([*events[:1], ask, *events[2:]])).counts == {"two at once": 1}


def test_a_call_that_overlaps_a_flush_may_have_been_done_before_or_after_it_or_never() -> None:
    overlaps = incr("a.1", 1, 1.0, 3.0)
    for value in (1, 2):
        then = [*incr("b.1", value, 4.0, 4.1), {"at": 50.0, "what": "final", "of": "counter", "key": "cell counter",
                                               "value": value}]  # fmt: skip
        assert all(CHECKERS[name](excused([START, *overlaps, FLUSH, *then])).ok for name in ("writes", "linearizable"))
    assert CHECKERS["linearizable"](excused([START, *overlaps, FLUSH, *incr("b.1", 3, 4.0, 4.1)])).counts


def test_a_cell_that_is_opened_after_a_flush_begins_anew_and_no_late_write_of_before_is_explained() -> None:
    def opened(id: str, at: float, token: int, value: str | None, version: int) -> list[dict[str, Any]]:
        return [{"at": at, "what": "call", "who": id, "op": "open", "key": "cell x", "id": id, "token": token},
                {"at": at + 0.1, "what": "done", "id": id, "value": value, "version": version}]  # fmt: skip

    def put(id: str, at: float, under: str, **end: Any) -> list[dict[str, Any]]:
        return [{"at": at, "what": "call", "who": under, "op": "put", "key": "cell x", "id": id, "under": under,
                 "value": id}, {"at": at + 0.1, "id": id, **end}]  # fmt: skip

    before = [START, *opened("a", 1.0, 5, None, 1), *put("a.1", 1.3, "a", what="done", version=2), FLUSH]
    fine = [*before, *put("a.2", 2.5, "a", what="refused"), *opened("b", 3.0, 6, None, 1)]
    assert CHECKERS["linearizable"](excused(fine)).ok
    late = [*before, *opened("b", 3.0, 6, None, 1), *put("a.2", 3.5, "a", what="done", version=2)]
    assert CHECKERS["linearizable"](excused(late)).counts


@pytest.mark.parametrize("key", ["cell counter", "file counter"])
def test_a_lost_update_fails_a_storm_in_a_cell_and_is_told_of_a_bare_file(tmp_path: Path, key: str) -> None:
    (tmp_path / "raw").mkdir()
    events = [START, *held("a.1", 1, 1.0, 2.0), *incr("a.2", 1, 1.1, 1.2, key), *held("b.1", 2, 3.0, 4.0),
              *incr("b.2", 1, 3.1, 3.2, key), END]  # fmt: skip
    history.write(tmp_path / "raw" / "all.jsonl", events)
    outcome = judge(StormPlan(("counter",), (), 1.0, 2, 1), "Redis", tmp_path, Counter(), 1.0)
    (found,) = [one for one in outcome.judged if one.verdict.counts and one.verdict.name == "writes"]
    assert found.verdict.counts == {"lost update": 1}
    assert outcome.ok == (key == "file counter")
    assert outcome.acquired == {"counter": 2}


@pytest.mark.parametrize(
    ("url", "hosts", "through"),
    [
        ("redis://127.0.0.1:7000/0", [("127.0.0.1", 7000)], "redis://127.0.0.1:1/0"),
        ("redis://:pw@h:7000/0?x=h", [("h", 7000)], "redis://:pw@127.0.0.1:1/0?x=h"),
        ("redis+quorum://a:1,b:2,c:3", [("a", 1), ("b", 2), ("c", 3)],
         "redis+quorum://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3"),
        ("postgresql://postgres@h/postgres", [("h", 5432)], "postgresql://postgres@127.0.0.1:1/postgres"),
        ("postgresql:///x?host=h", [], ""),
        ("postgresql://h/x?hostaddr=10.0.0.1", [], ""),
        ("etcd://[::1]", [("::1", 2379)], "etcd://127.0.0.1:1"),
        ("rediss://h:1", [], ""),
        ("redis+sentinel://h:1/mymaster", [], ""),
        ("sqlite:///x", [], ""),
        ("mysql://h:pw@h/h", [("h", 3306)], "mysql://h:pw@127.0.0.1:1/h"),
        ("mysql://h/db?unix_socket=/run/mysql.sock", [], ""),
        ("mariadb://h/db?ssl_ca=ca.pem", [], ""),
        ("consul://:token@h/locks", [("h", 8500)], "consul://:token@127.0.0.1:1/locks"),
        ("mongodb://h/db?directConnection=true", [("h", 27017)], "mongodb://127.0.0.1:1/db?directConnection=true"),
        ("mongodb://h/db?directConnection=true&tls=true", [], ""),
        ("mongodb://h/db?replicaSet=rs0", [], ""),
        ("s3://b/f?endpoint=http://h:9&region=r", [("h", 9)], "s3://b/f?endpoint=http://127.0.0.1:1&region=r"),
        ("dynamodb://r/t?endpoint=http%3A%2F%2Fh", [("h", 80)], "dynamodb://r/t?endpoint=http://127.0.0.1:1"),
        ("s3://b/f?endpoint=https://h", [], ""),
        ("s3://b/f", [], ""),
        ("kubernetes://", [], ""),
    ],
)  # fmt: skip
def test_members_are_sent_through_a_proxy_before_each_host(
    url: str, hosts: list[tuple[str, int]], through: str
) -> None:
    target = StormTarget("x", url, 1.0, 1.0)
    assert target.hosts == hosts
    if hosts:
        assert target.through({host: number for number, host in enumerate(hosts, 1)}) == through


@pytest.mark.parametrize(
    ("url", "here"),
    [
        ("sqlite:///x", True),
        ("unix:///run/redis.sock", True),
        ("redis://localhost", True),
        ("redis://127.0.0.2:1", True),
        ("etcd://[::1]:2379", True),
        ("redis+quorum://127.0.0.1:1,10.0.0.1:1", False),
        ("redis://127.0.0.1.example", False),
        ("redis://localhost@far", False),
        ("redis+sentinel://localhost/main", False),  # which says itself where that is
        ("redis+cluster://localhost", False),
        ("mysql://localhost/x", True),
        ("kubernetes://", False),
        ("kubernetes://localhost/default", False),  # which is the name of a context
        ("dynamodb:///locks", False),
        ("dynamodb://eu-west-1/locks?endpoint=http://127.0.0.1:8000", True),
        ("s3://localhost/locks", False),  # which is the name of a bucket
        ("s3://bucket?endpoint=https://far.example", False),
        ("consul://localhost", False),
        ("mongodb://localhost/x?replicaSet=rs0", False),
        ("mongodb://localhost/x?directConnection=true", True),
        ("postgresql://me@localhost/x", True),
        ("postgresql:///x", True),
        ("postgresql://%2Frun%2Fpostgresql/x", True),
        ("postgresql:///x?host=/run/postgresql", True),
        ("postgresql:///x?host=far.example", False),
        ("postgresql://localhost/x?host=far.example", False),
        ("postgresql://localhost/x?hostaddr=10.0.0.1", False),
        ("postgresql://localhost,far.example/x", False),
        ("postgresql:///x?service=there", False),
        ("postgresql://localhost/x?listen_url=postgresql://far.example/x", False),
    ],
)
def test_what_is_not_on_this_machine_is_known(url: str, here: bool) -> None:
    assert is_local(url) == here


def test_the_users_aws_settings_are_hidden_from_local_servers_and_restored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_PROFILE", "production")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "of the user")
    before = dict(os.environ)
    with aws.local_credentials():
        assert {name: value for name, value in os.environ.items() if name.startswith("AWS_")} == aws.ENVIRONMENT
    assert os.environ == before


def test_a_postgresql_that_the_environment_names_is_not_on_this_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PGHOST", "far.example")
    assert not is_local("postgresql:///x")
    assert is_local("postgresql://localhost/x")


def test_a_storm_ends_if_its_server_comes_back_on_another_port(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast.lab.storm.nemesis.time", SimpleNamespace(sleep=lambda seconds: None))
    server = SimpleNamespace(port=1, kill=lambda: None, start=lambda: setattr(server, "port", 2))
    crew = SimpleNamespace(target=SimpleNamespace(servers=[server]), write=lambda *args, **fields: None, members=[])
    with pytest.raises(HoldfastError, match="did not come back on its port 1"):
        Nemesis(StormPlan(("counter",), ("restart",), 1.0, 1, 1), crew, None, [])._restart()


@pytest.mark.parametrize("is_late", [False, True])
def test_a_member_records_how_long_after_the_deadline_it_was_told(
    hf: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_late: bool
) -> None:
    monkeypatch.setattr("holdfast.lab.storm.recorder.now", hf.clock.now)
    recorder = Recorder(history.Writer(tmp_path, "a"))
    recorder.session = hf.session
    lease = hf.lock("x", ttl_s=10).acquire()
    note_stop = recorder.awaits(lease, "on_lost")
    if not is_late:
        lease.on_lost(note_stop)
    with hf.engine.unavailable():
        hf.clock.advance(12)
    note_stop()
    recorder.write.close()
    verdict = CHECKERS["agreement"](history.read(tmp_path).events)
    assert verdict.checked == 1
    assert verdict.counts == ({"told late": 1} if is_late else {})
