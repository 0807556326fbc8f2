"""A cache serves each call while one of the key's nodes answers, and gives misses for values that are in doubt."""

import pytest

from holdfast.errors import Misuse, Unavailable, Unsupported
from holdfast.store.data.marker import SERVING, STALE
from holdfast.store.data.record import GRACE_MS
from holdfast.store.data.requests import KeepBookmark, ReadBookmark, Round, StoreHints, SumRecords, WriteRecords
from holdfast.store.maintenance.list_watch import HISTORY
from holdfast.store.maintenance.node_states import accept_loss, begin_again
from holdfast.store.maintenance.probing import SETTINGS_S
from holdfast.store.protocol.register import WriteItem
from holdfast.store.transport.round_progress import RoundProgress
from tests.support.cache_programs import KEYS, Program, run
from tests.support.store_access import Nodes, drive


@pytest.fixture
def nodes() -> Nodes:
    return Nodes("abcde")


def lose(nodes: Nodes, how: str, names: str) -> None:
    for name in names:
        if how == "restart":
            nodes.lose_memory(name)
        elif how == "flush":
            nodes.boxes[name].clear()
        else:
            nodes.restart_with_snapshot(name)


@pytest.mark.parametrize("how", ["restart", "flush", "snapshot"])
@pytest.mark.parametrize(("listed", "lost"), [("a", "a"), ("ab", "ab"), ("abc", "ab"), ("abc", "abc")])
@pytest.mark.parametrize("maintained_s", [0, 1, 30])
def test_each_call_is_served_at_once_after_a_loss(nodes, how, listed, lost, maintained_s):
    program = Program(nodes, listed)
    program.write(b"old")
    lose(nodes, how, lost)
    run(program, for_s=maintained_s)
    began = nodes.now_s
    assert program.read() <= {b"old", None}
    program.write(b"new")
    program.append()
    assert program.read() == {b"new+"}
    assert program.listed() == set(KEYS)
    assert nodes.now_s - began < 1
    run(program)
    assert program.replicas() == {b"new+"}


@pytest.mark.parametrize("maintained_s", [0, 1])
def test_values_and_counters_survive_the_restart_of_one_node(nodes, maintained_s):
    program = Program(nodes, "ab")
    program.append()
    nodes.lose_memory("a")
    run(program, for_s=maintained_s)
    while program.health.may_retry():
        pass
    assert {program.get(key) for key in KEYS} == {b"+"}
    program.append()
    assert program.read() == {b"++"}


def test_an_empty_node_is_asked_last(nodes):
    program = Program(nodes, "ab")
    program.write(b"v")
    nodes.lose_memory("a")
    program.read()
    nodes.done.clear()
    assert program.read() == {b"v"}
    assert {name for name, _ in nodes.done} == {"b"}


@pytest.mark.parametrize("value", [b"new", b"x" * 1000, None])
@pytest.mark.parametrize("evicts", [False, True])
@pytest.mark.parametrize("writer_ends", [False, True])
def test_what_an_empty_node_took_alone_outlasts_the_return_of_its_twin(nodes, value, evicts, writer_ends):
    program = Program(nodes, "ab")
    program.write(b"old")
    nodes.lose_memory("a")
    nodes.down.add("b")
    program.write(value)
    nodes.down.clear()
    if evicts:
        nodes.evicting = dict.fromkeys("ab", "allkeys-lru")
        nodes.full.update("ab")
        nodes.now_s += SETTINGS_S
    if writer_ends:
        program = Program(nodes, "ab")
    run(program, for_s=60)
    assert program.replicas() == {value}


def outdated_a(nodes: Nodes) -> Program:
    """Return the program of a cache whose node `a` was away for longer than the tombstones of its values lasted."""
    program = Program(nodes, "ab")
    program.write(b"old")
    nodes.down.add("a")
    program.write(None)
    nodes.now_s += 2 * GRACE_MS / 1000
    run(program)
    nodes.down.clear()
    return program


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("is_marked", [False, True])
@pytest.mark.parametrize("updates", [False, True])
def test_an_outdated_node_misses_old_values_and_keeps_new_ones(nodes, restarts, is_marked, updates):
    program = outdated_a(nodes)
    if restarts:
        nodes.restart_with_snapshot("a")
    if is_marked:
        run(program, for_s=1)
        assert nodes.marker("a").began_as == STALE
    nodes.down.add("b")
    assert program.read() == {None}
    assert program.listed() == set()
    if updates:
        program.append()
        program.append()
    else:
        program.write(b"++")
    assert program.read() == {b"++"}
    run(program)
    assert nodes.state("a") == SERVING
    assert program.read() == {b"++"}


def test_the_fill_of_an_outdated_node_discards_only_its_old_values(nodes):
    program = outdated_a(nodes)
    run(program, for_s=1)
    nodes.down.add("b")
    nodes.run(program.registers.set(WriteItem(KEYS[0].encode(), b"x" * 1000), program.now() + 2))
    nodes.down.clear()
    run(program, for_s=60)
    assert [key for key in KEYS if nodes.holders(program.map, key)] == KEYS[:1]
    assert nodes.holders(program.map, KEYS[0]).keys() == {"a", "b"}


def test_a_counter_goes_on_while_its_primary_is_sifted(nodes):
    program = Program(nodes, "ab")
    program.append()
    nodes.now_s += 1
    drive(begin_again(program, program.map, "a", nodes.marker("a").incarnation, STALE))
    program.append()
    run(program)
    assert program.replicas() == {b"++"}


def test_a_replica_takes_the_updates_that_the_primary_refuses(nodes):
    program = Program(nodes, "ab")
    program.append()
    nodes.refusing.add("a")
    program.append()
    run(program, for_s=1)
    assert program.read() == {b"++"}


def test_an_update_that_all_nodes_refuse_names_their_reason(nodes):
    program = Program(nodes, "ab")
    nodes.refusing.update("ab")
    with pytest.raises(Unavailable, match="READONLY"):
        program.append()


@pytest.mark.parametrize("repaired", [False, True])
def test_a_server_that_is_put_back_misses_old_values_and_reads_back_new_ones(nodes, repaired):
    Program(nodes, "abcd").write(b"old")
    without = Program(nodes, "abc")
    without.write(None)
    run(without, for_s=30 if repaired else 0)
    back = Program(nodes, "abcd")
    nodes.down.add("a")
    assert back.read() == {None}
    back.append()
    assert back.read() == {b"+"}


def test_two_servers_that_were_removed_in_turn_revive_nothing_when_they_are_put_back_together(nodes):
    Program(nodes, "abcd").write(b"old")
    run(Program(nodes, "abc"))
    pair = Program(nodes, "ab")
    pair.write(None)
    run(pair)
    assert Program(nodes, "abcd").read() == {None}


def edited(nodes: Nodes) -> Program:
    Program(nodes, "ab")
    program = Program(nodes, "abc")
    run(program)
    program.write(b"v")
    return program


def test_a_program_without_maintenance_follows_an_edited_cache_that_was_founded_anew(nodes):
    running = edited(nodes)
    lose(nodes, "flush", "abc")
    later = Program(nodes, "abc")
    assert later.map.store != running.map.store
    assert running.listed() == set()
    running.write(b"new")
    assert later.read() == {b"new"}


def test_a_cache_does_not_follow_a_strict_store_that_has_taken_its_servers(nodes):
    running = edited(nodes)
    lose(nodes, "flush", "abc")
    nodes.now_s += 10
    Program(nodes, "abc", strict=True)
    with pytest.raises(Misuse, match="another store"):
        running.write(b"new")


def forget_history(nodes: Nodes) -> None:
    for name in "abc":
        nodes.do(name, KeepBookmark(HISTORY, b""))


def test_a_program_that_starts_while_the_history_is_evicted_costs_no_value(nodes):
    running = edited(nodes)
    running.evict_second_copies()
    forget_history(nodes)
    starting = Program(nodes, "abc")
    assert starting.read() == {b"v"}
    run(running, starting)
    assert running.read() == starting.read() == {b"v"}
    assert b"?" not in nodes.do("a", ReadBookmark(HISTORY))


def test_a_lost_history_costs_no_value_that_both_its_nodes_have(nodes):
    edited(nodes)
    forget_history(nodes)
    later = Program(nodes, "abc")
    run(later)
    assert not later.map.unproven
    assert later.replicas() == {b"v"}


def put(program: Program, token: int) -> None:
    program.nodes.run(program.registers.put(WriteItem(b"k", b"%d" % token), token, program.now() + 2))


@pytest.mark.parametrize("how", ["restart", "flush", "snapshot"])
def test_a_cache_on_one_server_refuses_tokens_after_a_loss_until_it_is_accepted(nodes, how):
    running = Program(nodes, "a")
    put(running, 5)
    lose(nodes, how, "a")
    running.write(b"v")
    with pytest.raises(Unavailable):
        put(running, 3)
    run(running, for_s=60)
    for program in (running, Program(nodes, "a")):
        with pytest.raises(Unavailable, match="--accept-loss"):
            put(program, 3)
        assert program.read() == {b"v"}
    drive(accept_loss(running))
    put(running, 6)
    assert running.read() == {b"v"}


def test_a_program_that_starts_just_after_the_restart_of_a_single_server_hides_no_loss(nodes):
    running = Program(nodes, "a")
    put(running, 5)
    nodes.lose_memory("a")
    began = nodes.now_s
    starting = Program(nodes, "a")
    starting.write(b"v")
    assert nodes.now_s - began < 1
    run(starting, running)
    with pytest.raises(Unavailable):
        put(starting, 3)


def test_a_single_server_that_another_list_has_founded_anew_passes_no_token(nodes):
    running = Program(nodes, "a")
    put(running, 5)
    lose(nodes, "flush", "a")
    Program(nodes, "ab")
    registers = running.registers
    nodes.run(registers.set(WriteItem(b"k", b"v"), running.now() + 2))
    with pytest.raises(Unsupported):
        nodes.run(registers.put(WriteItem(b"k", b"3"), 3, running.now() + 2))


def test_a_plain_write_with_a_short_lifetime_keeps_the_token_of_its_key(nodes):
    program = Program(nodes, "a")
    put(program, 5)
    nodes.run(program.registers.set(WriteItem(b"k", b"v", nodes.now_ms() + 1), program.now() + 2))
    assert nodes.boxes["a"].until_ms("records", b"%04x:k" % program.map.partition(b"k")) == 0


def test_a_read_of_many_keys_finds_what_only_an_empty_twin_has(nodes):
    program = Program(nodes, "abc")
    lose(nodes, "restart", "abc")
    program.write(b"v")
    program.read()
    nodes.lose_memory("a")
    assert program.read() == {b"v"}


def test_a_young_single_server_serves_plain_calls_and_gets_no_marker_yet(nodes):
    nodes.lose_memory("a")
    Program(nodes, "a").write(b"v")
    assert nodes.marker("a") is None
    assert Program(nodes, "ab").read() == {b"v"}


@pytest.mark.parametrize("value", [b"new", None])
@pytest.mark.parametrize("alone", "ab")
@pytest.mark.parametrize("twin_returns_by", ["snapshot", "restart"])
def test_what_a_node_took_before_it_joined_reaches_a_twin_that_returns_empty(nodes, value, alone, twin_returns_by):
    program = Program(nodes, "ab")
    program.write(b"old")
    twin = "ab".replace(alone, "")
    nodes.lose_memory(alone)
    nodes.down.add(twin)
    program.write(value)
    lose(nodes, twin_returns_by, twin)
    nodes.down.clear()
    later = Program(nodes, "ab")
    run(later)
    assert later.replicas() == {value}


def test_a_write_that_a_node_refuses_the_connection_for_leaves_a_hint(nodes):
    Program(nodes, "ab").write(b"old")
    nodes.down.add("a")
    short_lived = Program(nodes, "ab")
    short_lived.health.failed("a", connect_error="connection refused")
    nodes.now_s += 1  # the node's rest is over, so the write tests it
    short_lived.write(None)
    nodes.down.clear()
    later = Program(nodes, "ab")
    run(later)
    assert later.replicas() == {None}


@pytest.mark.parametrize("listed", ["ab", "abc"])
@pytest.mark.parametrize("count", [1, len(KEYS)])
def test_a_deletion_leaves_a_hint_for_a_node_that_has_timed_out_once(nodes, listed, count):
    running = Program(nodes, listed)
    running.write(b"old")
    keys = [key for key in KEYS if running.map.sets(running.map.partition(key))[0][0] == "a"][:count]
    nodes.down.add("a")
    short_lived = Program(nodes, listed)
    short_lived.health.timed_out("a")
    nodes.run(short_lived.registers.set_many([WriteItem(key.encode(), None) for key in keys], nodes.now_s + 2))
    nodes.down.clear()
    run(running, for_s=10)
    assert {running.get(key) for key in keys} == {None}


def test_a_node_that_has_answered_since_its_timeout_gets_no_hint(nodes):
    program = Program(nodes, "abc")
    program.health.timed_out("a")
    program.health.answered("a", 0.001)
    program.write(b"new")
    assert not [request for _, request in nodes.done if isinstance(request, StoreHints)]


@pytest.mark.parametrize(("is_cache", "is_holder_well"), [(True, True), (True, False), (False, True)])
def test_only_a_cache_waits_for_the_connection_to_a_healthy_holder_of_hints(nodes, is_cache, is_holder_well):
    program = Program(nodes, "abc")
    if not is_holder_well:
        program.health.timed_out("c")
    origin = program.map.origin
    requests = {"b": [WriteRecords(origin, [], is_cache)], "c": [StoreHints(origin, "a", [])]}
    progress = RoundProgress(Round(requests, bool, 1.0), program.health, nodes.now_s + 2)
    progress.sent("b")
    progress.connecting("c", requests["c"])
    progress.received("b", [None])
    assert progress.is_over() != (is_cache and is_holder_well)


def write_for(program: Program, ttl_s: float) -> None:
    nodes = program.nodes
    items = [WriteItem(key.encode(), bytes(500), nodes.now_ms() + int(ttl_s * 1000)) for key in KEYS]
    nodes.run(program.registers.set_many(items, program.now() + 2))


@pytest.mark.parametrize("how", ["", "restart", "snapshot"])
@pytest.mark.parametrize("listed", ["a", "abc"])
def test_values_keep_their_lifetimes_through_fills_and_repairs(nodes, listed, how):
    program = Program(nodes, listed)
    write_for(program, 600)
    lose(nodes, how, "a" if how else "")
    if how == "restart" and listed == "a":
        write_for(program, 600)  # no twin has the values
    run(program)
    drive(program.maintainer.probe())
    drive(accept_loss(program))
    drive(program.maintainer.probe())
    drive(program.maintainer.repair())
    boxes = [nodes.boxes[name] for name in listed]
    ends_ms = [box.until_ms("records", key) for box in boxes for key, _ in box.scan("records", 0, 1000)[1]]
    assert len(ends_ms) == len(KEYS) * program.map.replicas
    assert all(ends_ms)


@pytest.mark.parametrize("listed", ["a", "abc"])
def test_the_routine_repair_drops_expired_keys_that_have_no_lifetime(nodes, listed):
    program = Program(nodes, listed)
    write_for(program, 60)
    for name in listed:
        nodes.do(name, SumRecords(0, 1000, is_cache=False))  # takes the lifetimes, as a repair of 0.6.0 did
    nodes.now_s += 2 * GRACE_MS / 1000
    run(program, for_s=60)
    assert not any(nodes.boxes[name].count("records") for name in listed)
