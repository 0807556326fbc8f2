"""A program may replace a lock's script for extensions by its own, as celery-redbeat does."""

import pytest

from holdfast.engines.redis.plain_locks import keys_of

HOUR_S = 3600
SET_TWO_HOURS = "return redis.call('PEXPIRE', KEYS[1], 7200000)"


def extend(locks, lock):
    return locks.run(lock.extend, 1)


def reacquire(locks, lock):
    return locks.run(lock.reacquire)


@pytest.mark.parametrize("prolong", [extend, reacquire])
def test_status_shows_the_holder_for_as_long_as_the_programs_script_has_extended_the_lock(locks, server, prolong):
    lock = locks.ours(timeout=HOUR_S)
    setattr(lock, f"lua_{prolong.__name__}", locks.client.register_script(SET_TWO_HOURS))
    assert locks.run(lock.acquire)
    assert prolong(locks, lock)
    assert server.client.ttl(keys_of(b"x").hash) > HOUR_S


def test_an_extension_by_the_programs_script_succeeds_even_if_the_hash_cannot_be_kept(locks, server):
    lock = locks.ours(timeout=HOUR_S)
    lock.lua_extend = locks.client.register_script(SET_TWO_HOURS)
    assert locks.run(lock.acquire)
    assert extend(locks, lock)
    server.client.execute_command("ACL", "SETUSER", "default", "-pttl")
    assert extend(locks, lock)


@pytest.mark.parametrize("prolong", [extend, reacquire])
def test_an_extension_by_the_locks_own_script_takes_one_request(locks, server, prolong):
    lock = locks.ours(timeout=HOUR_S)
    assert locks.run(lock.acquire)
    assert prolong(locks, lock)  # this loads the script
    server.client.config_resetstat()
    assert prolong(locks, lock)
    assert server.client.info("commandstats")["cmdstat_evalsha"]["calls"] == 1
