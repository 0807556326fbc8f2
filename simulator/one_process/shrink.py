"""Simplifies a failing plan for as long as it breaks the same promise."""

from collections.abc import Iterator
from dataclasses import replace

from .finder import Finder
from .plan import Outcome, Plan, Step

MOST_RUNS = 300

type Steps = tuple[Step, ...]


def shrink(finder: Finder, plan: Plan, outcome: Outcome) -> tuple[Plan, Outcome]:
    """Return a simpler plan that fails as ``plan`` did with ``outcome``, and its own outcome."""
    plan, runs, has_shrunk = replace(plan, switches=outcome.switches), 0, True
    while has_shrunk:
        has_shrunk = False
        for candidates in (_without_switches, _without_steps, _halved_switches, _plainer_locks):
            # After a success the search goes on at the same position, since the candidates before it have failed.
            position = 0
            while runs < MOST_RUNS and position < len(simpler := list(candidates(plan))):
                runs += 1
                tried = finder.run(simpler[position])
                if tried.broken is outcome.broken:
                    plan, outcome, has_shrunk = replace(simpler[position], switches=tried.switches), tried, True
                else:
                    position += 1
    return plan, outcome


def _without_switches(plan: Plan) -> Iterator[Plan]:
    switches = plan.switches or ()
    if switches:
        yield replace(plan, switches=())
    for who in dict.fromkeys(one.who.partition("#")[0] for one in switches):
        yield replace(plan, switches=tuple(one for one in switches if one.who.partition("#")[0] != who))


def _halved_switches(plan: Plan) -> Iterator[Plan]:
    switches = plan.switches or ()
    size = len(switches) // 2
    while size:
        for start in range(0, len(switches), size):
            yield replace(plan, switches=switches[:start] + switches[start + size :])
        size //= 2


def _without_steps(plan: Plan) -> Iterator[Plan]:
    # An actor is emptied and not removed, because switches know the others by their names.
    for actors in _simpler_bodies(plan.actors):
        yield replace(plan, actors=actors)


def _simpler_bodies(bodies: tuple[Steps, ...]) -> Iterator[tuple[Steps, ...]]:
    for at, body in enumerate(bodies):
        if len(body) > 1:
            yield (*bodies[:at], (), *bodies[at + 1 :])
    for at, body in enumerate(bodies):
        for simpler in _simpler_steps(body):
            yield (*bodies[:at], simpler, *bodies[at + 1 :])


def _simpler_steps(steps: Steps) -> Iterator[Steps]:
    for at in reversed(range(len(steps))):
        yield steps[:at] + steps[at + 1 :]
    for at, step in enumerate(steps):
        for instead in _in_place_of(step):
            yield steps[:at] + instead + steps[at + 1 :]


def _in_place_of(step: Step) -> Iterator[Steps]:
    yield from filter(None, step.bodies)
    if (disturbance := step.disturbance) is not None:
        yield (replace(step, disturbance=None),)
        for place in disturbance.places if len(disturbance.places) > 1 else ():
            yield (replace(step, disturbance=replace(disturbance, places=(place,))),)
    for bodies in _simpler_bodies(step.bodies):
        yield (replace(step, bodies=bodies),)


def _plainer_locks(plan: Plan) -> Iterator[Plan]:
    for at, use in enumerate(plan.locks):
        # The TTL of a lock without renewals goes together with that option.
        for dropped in ({"reentrant"}, {"sticky"}, {"max_hold_s"}, {"renew", "ttl_s"}):
            options = tuple(one for one in use.options if one[0] not in dropped)
            if options != use.options:
                # All locks of a name are reentrant, or none is.
                locks = [
                    replace(one, options=tuple(option for option in one.options if option[0] not in dropped))
                    if number == at or (one.name == use.name and "reentrant" in dropped)
                    else one
                    for number, one in enumerate(plan.locks)
                ]
                yield replace(plan, locks=tuple(locks))
