"""Draws a program from a seed and a vocabulary of what users do."""

import itertools
from collections.abc import Collection, Iterable
from dataclasses import replace
from random import Random

from . import batches
from .plan import CELLS, SHORT_S, TIMEOUT_S, TTL_S, Disturbance, LockUse, Plan, Step

HOSTS = {
    "threads": "threads use the blocking client",
    "tasks": "tasks use the asyncio client",
    "blocking-in-tasks": "tasks use the blocking client",
}
"""Each program has one of these words."""

WORDS = {
    "two-clients": "a second client competes",
    "two-names": "there is a second lock",
    "own-objects": "each step makes its own lock object",
    "semaphore": "the lock is a semaphore of two",
    "rwlock": "the lock is a read-write lock",
    "reentrant": "reentrant=True",
    "sticky": "sticky=True",
    "max-hold": "max_hold_s, and extend()",
    "no-renew": "renew=False, and extend()",
    "decorator": "a lock decorates a function",
    "lock-release": "acquire() or try_acquire(), and lock.release()",
    "lease-release": "lease.release(), also late or twice, and `with lock.acquire():`",
    "exit-stack": "an ExitStack enters the lock, and is closed later",
    "elsewhere": "a lease is released or detached by another thread or task",
    "children": "an actor starts threads or tasks",
    "detach": "detach() and attach()",
    "close": "a client is closed",
    "on-lost": "holders expect to be told of a loss",
    "read": "cells are read, whose values differ",
    "ctrl-c": "KeyboardInterrupt in the main thread",
    "time-limit": "a time limit raises an exception in any thread",
    "handler": "a signal handler uses the client",
    "cancel": "a task is cancelled",
    "again": "a second exception or cancellation comes soon after the first",
    "cancel-all": "a task cancels all others",
}
"""Each program has a few of these, besides ``with`` blocks and sleeps. Few words meet each other more often."""

PASSING_WORDS = {
    "hand-over": "a worker ends a lease by release() or `with lease:`, while its acquirer asks again",
    "wrapper": "a class passes __enter__ and __exit__ on to the lock",
    "generator": "a worker finishes a generator that holds the lock, while its first user asks again",
    "stall": "a thread stands still in the middle of a call",
}
"""More words, about acquisitions that are passed on. A seed that draws none keeps the program that `WORDS` give it."""

OVERLOAD_WORDS = {"overload": "several callers ask at once, and so few count as overload"}
"""This word is drawn by itself too, and more rarely, since its programs take longer."""

BATCH_WORDS = {"batched": "callers submit items to batched; other words add only disturbances, overload and close"}
"""No seed draws this word. A program that needs it comes from `batches`."""

NOTHING_ELSE = "nothing-else"
"""If a program needs this word, it has only the words that it needs, and a host."""

_ONLY_WITH = {
    "ctrl-c": ("threads",),
    "time-limit": ("threads",),
    "handler": ("threads",),
    "stall": ("threads",),
    "cancel": ("tasks",),
    "cancel-all": ("tasks",),
    "decorator": ("threads", "tasks"),
    "batched": ("threads", "tasks"),
}


def draw(seed: int, *, needs: Collection[str] = ()) -> Plan:
    """Return the plan of ``seed``. It has all words of ``needs``.

    Raises `ValueError` if the words of ``needs`` exclude each other.
    """
    random = Random(f"one process {seed}")
    hosts = [host for host in HOSTS if all(host in _ONLY_WITH.get(word, HOSTS) for word in needs)]
    hosts = [host for host in hosts if HOSTS.keys() & needs <= {host}]
    if not hosts:
        raise ValueError(f"no program can have all of these words: {' '.join(needs)}")
    host = random.choices(hosts, [{"threads": 6, "tasks": 3}.get(one, 1) for one in hosts])[0]
    words = {word for word in WORDS if random.random() < (0.45 if word in _ONLY_WITH else 0.3)}
    passing = Random(f"passing {seed}")
    words |= {word for word in PASSING_WORDS if passing.random() < 0.25}
    if Random(f"crowd {seed}").random() < 0.1:  # another text would give some seeds another program
        words.add("overload")
    words = {word for word in words if host in _ONLY_WITH.get(word, HOSTS) and NOTHING_ELSE not in needs}
    if "batched" in needs:
        return batches.draw(seed, frozenset({*words, host, *needs}))
    return _Author(random, frozenset({*words, host, *needs})).plan(seed)


class _Author:
    def __init__(self, random: Random, words: frozenset[str]) -> None:
        self._random, self._words = random, words
        self._variables = itertools.count(1)
        self._made: list[Step] = []
        self._clients = 2 if "two-clients" in words else 1
        self._locks = [lock for name in "ab"[: 1 + ("two-names" in words)] for lock in self._uses(name)]

    def _has(self, word: str, chance: float = 1.0) -> bool:
        return word in self._words and self._random.random() < chance

    def _client(self) -> int:
        return self._random.randrange(self._clients)

    def _uses(self, name: str) -> Iterable[LockUse]:
        is_reentrant = self._has("reentrant", 0.8)
        kinds = ["lock"]
        if not is_reentrant and not self._has("sticky", 0.8):
            kinds = ["semaphore"] if self._has("semaphore", 0.7) else kinds
            kinds = ["read", "write"] if self._has("rwlock", 0.7) else kinds
        for client, kind in itertools.product(range(self._clients), kinds):
            options: dict[str, object] = {"reentrant": True} if is_reentrant else {}
            if kind == "lock" and self._has("sticky", 0.8):
                options["sticky"] = True
            if self._has("max-hold", 0.7):
                options["max_hold_s"] = SHORT_S
            elif self._has("no-renew", 0.7):
                options |= {"renew": False, "ttl_s": SHORT_S}
            yield LockUse(name, client, kind, tuple(options.items()), not self._has("own-objects", 0.7))

    def plan(self, seed: int) -> Plan:
        random = self._random
        actors = [
            self._steps(random.randint(1, 5) if number else random.randint(3, 6), 0, [], is_main=not number)
            for number in range(random.randint(2, 3))
        ]
        if "overload" in self._words:
            actors[0] = (*self._burst(), *actors[0])
        latencies_s = tuple(random.choice((0.0, 0.001, 0.001, 0.004)) for _ in range(5))
        chance = random.choice((0.001, 0.003, 0.01, 0.03))
        return Plan(seed, self._words, tuple(self._locks), tuple(actors), latencies_s, chance)

    def _steps(self, count: int, depth: int, own: list[Step], *, is_main: bool) -> tuple[Step, ...]:
        """Draw steps. ``own`` are the steps so far that give this actor a lease."""
        steps: list[Step] = []
        for _ in range(count):
            steps += [self._disturbed(one, own, is_main) for one in self._phrase(depth, own, is_main)]
        return tuple(steps)

    def _phrase(self, depth: int, own: list[Step], is_main: bool) -> list[Step]:
        """Draw one step, or a few that users write together."""
        random, has = self._random, self._has
        known = self._made if has("elsewhere", 0.7) else own
        weights = {
            "block": 4 / (1 + depth) * (depth < 3),
            "sleep": 1.5 + depth,
            "acquire": 4 / (1 + depth) * (has("lock-release") or has("lease-release") or has("exit-stack")),
            "release": 2.5 * bool(known) * (has("lock-release") or has("lease-release") or has("exit-stack")),
            "extend": 0.5 * bool(known) * (has("max-hold") or has("no-renew")),
            "detach": (1 + 2 * depth) * bool(known) * has("detach"),
            "read": 2 * has("read"),
            "close": 0.6 * has("close"),
            "children": (1 + depth) * (depth < 2) * has("children"),
            "cancel_all": 0.8 * has("cancel-all"),
            "hand_over": 4 / (1 + depth) * (depth < 2) * (has("hand-over") or has("generator")),
        }
        verb = random.choices(list(weights), list(weights.values()))[0]
        if verb == "block":
            forms = ["with"] + ["decorator"] * has("decorator") + ["with lease"] * has("lease-release", 0.5)
            step = self._taking("block", random.choice(forms), own)
            body = self._steps(random.randint(0, 2), depth + 1, own, is_main=is_main)
            if step.how != "decorator" and has("detach", 0.4):
                body += tuple(self._using("detach", step, own))
            return [replace(step, bodies=(body,), is_wrapped=step.how == "with" and has("wrapper", 0.7))]
        if verb == "hand_over":
            handed = [step for _ in range(random.randint(1, 3)) for step in self._hand_over(depth)]
            return [*handed, replace(self._taking("block", "with", own), bodies=((),))]
        if verb == "acquire":
            forms = ["acquire", "try_acquire"] * (has("lock-release") or has("lease-release"))
            step = self._taking("acquire", random.choice(forms + ["stack"] * 2 * has("exit-stack")), own)
            if has("elsewhere", 0.6) or random.random() < 0.15:
                return [step]
            return [step, *[self._sleep()] * random.randint(0, 1), self._release(step)]
        if verb == "children":
            bodies = [
                self._steps(random.randint(1, 2), depth + 1, [], is_main=False) for _ in range(random.randint(1, 2))
            ]
            return [Step(verb, random.choice(("join", "join", "leave")), bodies=tuple(bodies))]
        if verb in ("release", "extend", "detach"):
            return self._using(verb, known[-1] if random.random() < 0.5 else random.choice(known), own)
        if verb == "sleep":
            return [self._sleep()]
        return [Step(verb, target=self._client(), amount=random.randrange(CELLS) if verb == "read" else 0)]

    def _burst(self) -> list[Step]:
        """Draw the start of several callers, and calls of the main actor among them, since only that gets signals."""
        random = self._random
        try_share = random.choice((0.0, 0.2, 0.8))
        bodies = tuple(tuple(self._visits(try_share, is_main=False)) for _ in range(random.randint(3, 5)))
        return [Step("children", "leave", bodies=bodies), *self._visits(try_share, is_main=True)]

    def _visits(self, try_share: float, *, is_main: bool) -> Iterable[Step]:
        """Draw what one caller of a burst does. Most holds are short, and a few make the others time out."""
        random = self._random
        for _ in range(random.randint(1, 2) + is_main):
            work = Step("sleep", amount=random.choices((0.001, 0.02, 0.7, TIMEOUT_S), (8, 8, 2, 1))[0])
            if random.random() < try_share:
                taken = self._taking("acquire", "try_acquire", [])
                rest = [work, Step("release", "lease.release", lease=taken.lease)]
            else:
                taken = replace(self._taking("block", "with", []), bodies=((work,),))
                rest = []
            yield Step("sleep", amount=random.choice((0, 0, 0.002, 0.03)))
            yield self._disturbed(taken, [], is_main)
            yield from rest

    def _hand_over(self, depth: int) -> list[Step]:
        """Draw an acquisition, and the start of the worker that ends it. No other step gets its lease."""
        random = self._random
        how = random.choice(["acquire"] * self._has("hand-over") + ["generator"] * self._has("generator"))
        is_wrapped = how == "generator" and self._has("wrapper", 0.5)
        taken = Step("acquire", how, random.randrange(len(self._locks)), next(self._variables), is_wrapped=is_wrapped)
        way = random.choice(("lease.release", "with") if how == "acquire" else ("generator.send", "generator.close"))
        if way == "lease.release":
            ending = Step("release", way, lease=taken.lease)
        else:
            # A plain generator cannot await, as the steps of a task do.
            has_body = way == "with" or (way == "generator.send" and "blocking-in-tasks" not in self._words)
            body = self._steps(random.randint(0, 1), depth + 2, [], is_main=False) if has_body else ()
            ending = Step("finish", way, lease=taken.lease, bodies=(body,), is_wrapped=is_wrapped)
        # Most delays end during the next acquisition, or during a stall in it.
        delay = Step("sleep", amount=random.choice((0, 0.001, 0.01, 0.01, 0.05, 0.05, 1.3 * SHORT_S)))
        worker = (delay, self._disturbed(ending, [], is_main=False))
        return [taken, Step("children", "leave", bodies=(worker,))]

    def _sleep(self) -> Step:
        durations_s = (0.001, 0.01, 0.2, 1.3 * SHORT_S, 1.2 * TTL_S)
        # Only work that outlasts the TTL shows whether the renewer has survived a cancellation.
        weights = (3, 3, 2, 3, 6 if "cancel-all" in self._words else 0.6)
        return Step("sleep", amount=self._random.choices(durations_s, weights)[0])

    def _taking(self, verb: str, how: str, own: list[Step]) -> Step:
        step = Step(verb, how, self._random.randrange(len(self._locks)), next(self._variables))
        if how != "decorator":
            own.append(step)
            self._made.append(step)
        return step

    def _release(self, taken: Step) -> Step:
        ways = ["lease.release"] * self._has("lease-release")
        ways += ["lock.release"] * (self._has("lock-release") and taken.how.endswith("acquire"))
        ways += ["stack.close"] * 3 * (taken.how == "stack")
        return Step("release", self._random.choice(ways), lease=taken.lease) if ways else self._sleep()

    def _using(self, verb: str, taken: Step, own: list[Step]) -> list[Step]:
        if verb == "release":
            return [self._release(taken)]
        steps = [Step(verb, lease=taken.lease)]
        for _ in range(self._random.choice((0, 1, 1, 1, 2)) if verb == "detach" else 0):
            steps.append(Step("attach", "", self._random.randrange(2), next(self._variables), taken.lease))
            own.append(steps[-1])
            self._made.append(steps[-1])
        return steps

    def _disturbed(self, step: Step, own: list[Step], is_main: bool) -> Step:
        random = self._random
        possible = ("time-limit", "cancel", "stall", *("ctrl-c", "handler") * is_main)
        kinds = [kind for kind in possible if kind in self._words]
        if step.how == "lock.release" and "handler" in kinds:
            kinds.remove("handler")  # whose acquisition is the thread's last would be a matter of chance
        if not kinds or step.verb in ("children", "cancel_all") or random.random() < 0.4:
            return step
        kind = random.choice(kinds)
        # Calls have from a few places to some hundred, and the short ones need their share.
        at_exit = step.verb in ("block", "finish") and random.random() < 0.5
        if step.is_wrapped and at_exit and kind in ("ctrl-c", "time-limit"):
            return step  # the exception may come before the wrapper's call has told holdfast of the exit
        is_detached = at_exit and any((one.verb, one.lease) == ("detach", step.lease) for one in step.bodies[0])
        lengths = (3, 6, 16) if kind == "cancel" else (25,) if is_detached else (12, 25, 60, 150, 300)
        if "overload" in self._words and kind != "cancel" and not at_exit:
            lengths = (100, 150, 200, 300)  # the way through a local queue comes after the first places of a call
        most = 1 if step.verb == "sleep" else random.choice(lengths)
        places = [random.randrange(most)]
        if kind == "handler" or self._has("again", 0.7):
            places.append(places[0] + random.randint(1, 4 if kind == "cancel" else 30))
        handler = self._handler(own) if kind == "handler" else ()
        return replace(step, disturbance=Disturbance(kind, tuple(places), at_exit, random.random() < 0.5, handler))

    def _handler(self, own: list[Step]) -> tuple[Step, ...]:
        random = self._random
        verbs = ["block", "acquire"] + ["read"] * self._has("read") + ["close"] * self._has("close", 0.3)
        verb = random.choice(verbs + ["release"] * (bool(own) and self._has("lease-release")))
        if verb == "block":
            return (replace(self._taking(verb, "with", []), bodies=((),)),)
        if verb == "acquire":
            return (self._taking(verb, "try_acquire", own),)
        if verb == "release":
            return (Step(verb, "lease.release", lease=random.choice(own[-2:]).lease),)
        return (Step(verb, target=self._client(), amount=random.randrange(CELLS) if verb == "read" else 0),)
