"""When a leader that cannot renew stops: for each choice of options, the default included, on each kind of engine."""

import dataclasses
from typing import Any

import pytest

from holdfast.engines.memory import MemoryEngine
from tests.support.apis import Api, go

TTL_S = 16.0
STEP_S = 0.25

AT_THE_FIRST_FAILURE = None


@pytest.mark.parametrize(
    ("ends_with_connection", "options", "stops_after_s"),
    [
        (False, {}, TTL_S - TTL_S / 8),
        (False, {"stop_s": 5.0}, TTL_S - 5.0),
        (False, {"on_unsure": "stop"}, AT_THE_FIRST_FAILURE),
        (False, {"on_unsure": "keep_until_deadline"}, TTL_S),
        (True, {}, AT_THE_FIRST_FAILURE),
        (True, {"stop_s": 5.0}, AT_THE_FIRST_FAILURE),
        (True, {"on_unsure": "stop"}, AT_THE_FIRST_FAILURE),
        (True, {"on_unsure": "keep_until_deadline"}, TTL_S),
    ],
    ids=str,
)
def test_a_leader_that_cannot_renew_stops_when_its_options_and_its_engine_say(
    api: Api,
    ends_with_connection: bool,
    options: dict[str, Any],
    stops_after_s: float | None,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    capabilities = dataclasses.replace(MemoryEngine.capabilities, tied=ends_with_connection)
    monkeypatch.setattr(MemoryEngine, "capabilities", capabilities)

    async def scenario(hf: Any) -> None:
        leadership = await go(hf.election("e", ttl_s=TTL_S, **options).campaign())
        began = hf.clock.now()
        states = set()
        with hf.engine.unavailable():
            while leadership.is_leader:
                states.add(leadership.state)
                await go(hf.clock.advance(STEP_S))
        if stops_after_s is AT_THE_FIRST_FAILURE:
            assert states == {"HELD"}
        else:
            assert states == {"HELD", "UNSURE"}
            assert hf.clock.now() - began == pytest.approx(stops_after_s, abs=2 * STEP_S)

    api.run(scenario)
