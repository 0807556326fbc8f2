"""Each recipe accepts its options up to their limits, and refuses only an engine that lacks what it needs."""

import json
from dataclasses import replace
from datetime import UTC, timedelta
from types import SimpleNamespace

import pytest

from holdfast import Misuse, Unsupported
from holdfast.core import barrier, election, latch, once, rate_limit
from holdfast.core.groups import failure_detector, group, roster
from holdfast.core.hand_over_requests import requests_turnstile
from holdfast.core.once import results
from holdfast.core.partitions.membership import member_info, member_turnstile
from holdfast.engines.memory import MemoryEngine
from holdfast.model import NEVER_S, UNBOUNDED
from tests.support.scripted import LOCK

ENGINE = MemoryEngine.capabilities
SMALL = replace(ENGINE, max_value_bytes=140)
YEAR_S = 366 * 86_400

# A check, what it accepts, and what it refuses.
OPTIONS = {
    "barrier parties": (lambda x: barrier.rules(ENGINE, "n", x, 12), [1, 1000], [0, 1001, 2.0, True]),
    "latch parties": (lambda x: latch.rules(SMALL, "n", x, 12), [1, 10], [0, 11]),
    "stop_s": (lambda x: election.rules(ENGINE, "n", 12, None, x), [None, 0, 6], [-1, 6.1, "1"]),
    "stop_s with on_unsure": (lambda x: election.rules(ENGINE, "n", 12, "stop", x), [None], [1]),
    "on_unsure": (lambda x: election.rules(ENGINE, "n", 12, x), [None, "stop", "keep_until_deadline"], ["go"]),
    "calls": (lambda x: rate_limit.rules(ENGINE, "n", x, 12), [1, UNBOUNDED - 1], [0, UNBOUNDED, 1.5]),
    "per_s": (lambda x: rate_limit.rules(ENGINE, "n", 1, x), [1], [0]),
    "partitions": (lambda x: member_turnstile(ENGINE, "n", x, 12), [1, 65_536], [0, 65_537, 2.0]),
    "partitions ttl_s": (lambda x: member_turnstile(ENGINE, "n", 1, x), [1], [0]),
    "partitions name": (lambda x: member_turnstile(ENGINE, x, 1, 12), ["n" * 500], ["", "n" * 501]),
    "member name": (lambda x: member_info(x, 1, "", 0, b""), [None, "n"], [""]),
    "member name with a grace": (lambda x: member_info(x, 1, "", 1, b""), ["n"], [None]),
    "member weight": (lambda x: member_info("n", x, "", 0, b""), [1, 10**6], [0, 10**6 + 1, 1.5]),
    "member zone": (lambda x: member_info("n", 1, x, 0, b""), ["", "eu"], [1]),
    "member grace_s": (lambda x: member_info("n", 1, "", x, b""), [0, 86_400], [-1, 86_401]),
    "member payload": (lambda x: member_info("n", 1, "", 0, x), [b"x"], ["x"]),
    "node payload": (lambda x: roster.stored_payload(x, 1, None), [b"x"], ["x"]),
    "node weight": (lambda x: roster.stored_payload(b"", x, None), [0.1, 7], [0, NEVER_S, True, "1"]),
    "node zone": (lambda x: roster.stored_payload(b"", 1, x), [None, "eu"], [""]),
    "wait_s": (lambda x: group.check_seconds("wait_s", x), [None, 0, 0.5], [-1, NEVER_S, "1"]),
    "threshold": (failure_detector.check_threshold, [0.5, 100], [0.4, 101, True, "8"]),
    "period": (
        lambda x: once.periods(ENGINE, "n", x, None, UTC, False),
        [0.01, YEAR_S, timedelta(1)],
        [0, YEAR_S + 1, "1"],
    ),
    "slack_s": (lambda x: once.periods(ENGINE, "n", 60, x, None, False), [0, 30], [-1, 31, "1"]),
    "keep_s": (lambda x: once.check_marks(ENGINE, x), [60], [0]),
    "same_arguments": (lambda x: results.check_options(x, None), [True, ["a"]], ["a", [], [1]]),
    "serializer": (
        lambda x: results.check_options(False, x),
        [json],
        [SimpleNamespace(dumps=str), SimpleNamespace(loads=str)],
    ),
}

SHORTCOMINGS = {"groups": False, "cells": False, "weighted": False, "ttl_s": 12, "tied": True}
RECIPES = {
    "barrier": (lambda engine: barrier.rules(engine, "n", 1, 12), {"groups", "cells"}),
    "partitions": (lambda engine: member_turnstile(engine, "n", 1, 12), {"groups", "cells"}),
    "latch": (lambda engine: latch.rules(engine, "n", 1, 12), {"cells"}),
    "election": (lambda engine: election.rules(engine, "n", 12, None), {"cells"}),
    "hand-over": (lambda engine: requests_turnstile(engine, LOCK), {"groups"}),
    "group": (lambda engine: group.group_turnstile(engine, "n"), {"groups"}),
    "rate limit": (lambda engine: rate_limit.rules(engine, "n", 1, 12), {"weighted", "ttl_s", "tied"}),
    "once": (lambda engine: once.check_marks(engine, 12), {"weighted", "ttl_s"}),
    "once_per": (lambda engine: once.periods(engine, "n", 60, None, None, False), {"cells"}),
}


@pytest.mark.parametrize("option", OPTIONS)
def test_an_option_is_accepted_exactly_within_its_limits(option):
    check, accepted, refused = OPTIONS[option]
    for value in accepted:
        check(value)
    for value in refused:
        with pytest.raises(Misuse):
            check(value)


@pytest.mark.parametrize("recipe", RECIPES)
def test_a_recipe_refuses_only_the_engines_that_cannot_carry_it(recipe):
    check, fatal = RECIPES[recipe]
    for name, value in SHORTCOMINGS.items():
        engine = replace(ENGINE, **{name: value})
        if name in fatal:
            with pytest.raises(Unsupported):
                check(engine)
        else:
            check(engine)
