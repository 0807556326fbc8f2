"""A model of a small quorum, which tries everything that can go wrong, in every order, within limits.

The clients run the real protocol (`engines.quorum.protocol`). Each `Node` answers as the scripts do, which
`test_nodes.py` verifies. At any moment, one of these events may come next: a node executes a request, and its reply
arrives or is lost; a client stops waiting; a lease expires, at its client or on a node; a holder releases the lock; a
node restarts without its data, but never a majority at once; a client readmits such a node.

Time is only an order of events. A node never drops a claim before its client has stopped to rely on it, because the
client counts from before its request, less the drift of clocks. A node that has restarted may count again once no
client relies on a lease that the node may have forgotten.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, NamedTuple

from holdfast.engines.quorum import protocol
from holdfast.engines.quorum.readmission import readmit
from holdfast.engines.quorum.rounds import QuorumRound
from holdfast.errors import HoldfastError, Unavailable
from holdfast.model import ClaimStatus, State

NOT_ASKED = Unavailable("not asked")
type Message = tuple[Any, ...]
type History = tuple[tuple[Any, ...], ...]


@dataclass(frozen=True)
class Rules:
    """The rules of a node. Each is necessary: without it, the model finds a violation."""

    sits_out: bool = True  # a node that lost its memory does not count
    waits: bool = True  # until all leases that it may have forgotten are over
    is_given_highest: bool = True  # and it has been given a majority's highest number
    marks_own_only: bool = True  # the counter is raised only for an attempt that still holds
    regrants_with_token: bool = True  # a renewal gets back only what nobody can have had since


class Node(NamedTuple):
    number: int = 0
    holder: int = -1
    held: int = 0
    lease: int = 0  # which of its holder's leases the grant belongs to
    counts: bool = True
    floor: int = 0
    forgot: frozenset[tuple[int, int]] = frozenset()  # the leases that were relied on when it lost its memory

    def do(self, who: int, lease: int, message: Message, rules: Rules) -> tuple[Node, Any]:
        """Execute a request as the scripts do. Return the changed node and its reply."""
        if not self.counts:
            return self, b"Q"
        ours = self.holder == who
        match message:
            case ("take",):
                if ours:
                    return self._replace(lease=max(lease, self.lease)), b"H %d 0" % self.held
                if self.holder >= 0:
                    return self, b"W 1 0"
                number = max(self.number, self.floor) + 1
                return self._replace(number=number, holder=who, held=number, lease=lease), b"G %d 0" % number
            case ("store_token", number):
                if self.held > number if ours else rules.marks_own_only:
                    return self, 0
                held = number if ours else self.held
                return self._replace(number=max(self.number, self.floor, number), held=held), 1
            case ("renew",):
                if ours:
                    return self._replace(lease=max(lease, self.lease)), b"H %d 0" % self.held
                return self, b"- 0 0" if self.holder >= 0 else b"- 1 0"
            case ("regrant", token, strict):
                last = max(self.number, self.floor) if strict else self.number
                refuses = last > token and rules.regrants_with_token
                if self.held > token if ours else self.holder >= 0 or refuses:
                    return self, 0
                number = max(self.number, token)
                return self._replace(number=number, holder=who, held=token, lease=max(lease, self.lease)), 1
            case _:
                raise AssertionError(message)

    def restarted(self, relied_on: frozenset[tuple[int, int]], rules: Rules) -> Node:
        return Node(counts=not rules.sits_out, forgot=relied_on)


class Requests:
    """The requests of a client, as data."""

    take: Message = ("take",)
    state: Message = ("state",)

    def undo(self, score: bytes = b"") -> Message:
        return ("undo",)

    def store_token(self, number: int) -> Message:
        return ("store_token", number)

    def regrant(self, token: int, strict: bool) -> Message:
        return ("regrant", token, strict)

    def admit(self, since: bytes, highest: int, longest_ms: float, whole: bool) -> Message:
        return ("admit", highest)


REQUESTS = Requests()


class Column(NamedTuple):
    """A node, and for each client: the requests on their way to the node, and its reply in the present round."""

    node: Node
    queues: tuple[tuple[tuple[int, int, Message], ...], ...]  # (lease, number of the round, message)
    replies: tuple[Any, ...]


class Client(NamedTuple):
    """A client of the lock.

    ``operation`` is "take", or the token that it renews, or empty; ``rounds`` has the replies of its earlier rounds.
    ``valid`` says which of its leases have not expired, and ``holds`` is the one under which it holds the lock.
    """

    operation: str = ""
    rounds: History = ()
    valid: tuple[bool, ...] = ()
    holds: int = -1
    token: int = 0
    renewals: int = 0

    @property
    def round(self) -> int:
        return len(self.valid) * 10 + len(self.rounds)


class Runtime(NamedTuple):
    columns: tuple[Column, ...]
    clients: tuple[Client, ...]
    last: int  # the highest token that was ever held
    restarts: int
    late: int  # how many more requests may arrive when nobody waits for the answer, or their answers be lost


ANY = 99
"""No bound."""


@dataclass
class Bounds:
    clients: int = 3
    nodes: int = 3
    restarts: int = 0
    renewals: int = 0
    late: int = ANY


@dataclass
class Found:
    states: int = 0
    violation: str = ""
    held: set[int] = field(default_factory=set[int])


_alike: dict[Any, History] = {}


def step(operation: str, size: int, rounds: History) -> Any:
    """Run the real protocol with the replies of these rounds. Return its next `QuorumRound`, or its outcome."""
    if operation == "take":
        running: Any = protocol.take(size, REQUESTS, None, lambda: 0.0)
    else:
        running = protocol.renew(size, ("renew",), [("me", REQUESTS, int(operation))])
    try:
        round = next(running)
        for replies in rounds:
            round = running.send(_replies(replies))
    except StopIteration as done:
        return done.value
    except HoldfastError as error:
        return error
    return round


step_again = lru_cache(maxsize=None)(step)


def same_history(operation: str, size: int, rounds: History, round: QuorumRound) -> History:
    """Return the same history for all that lead to the same requests, since the requests contain all that matters."""
    key = (operation, len(rounds), tuple(sorted(map(repr, round.bodies.values()))))
    return _alike.setdefault(key, rounds)


class Checker:
    """Tries all orders of events from one initial state, and visits each state once."""

    def __init__(self, bounds: Bounds, rules: Rules) -> None:
        self.bounds = bounds
        self.rules = rules
        self.found = Found()

    def run(self) -> Found:
        clients = self.bounds.clients
        columns = (Column(Node(), ((),) * clients, ("",) * clients),) * self.bounds.nodes
        begin = Runtime(columns, (Client(),) * clients, 0, self.bounds.restarts, self.bounds.late)
        seen = {begin}
        stack = [begin]
        while stack and not self.found.violation:
            for after in self.after(stack.pop()):
                if after not in seen:
                    seen.add(after)
                    stack.append(after)
        self.found.states = len(seen)
        return self.found

    def after(self, runtime: Runtime) -> Iterator[Runtime]:
        columns, clients = runtime.columns, runtime.clients
        for who, client in enumerate(clients):
            if not client.valid and (who == 0 or clients[who - 1].valid):  # all clients are alike
                yield self.begin(runtime, who, "take")
            if client.operation:
                yield self.advance(runtime, who)  # it stops waiting
            elif client.holds >= 0:
                yield self.over(runtime, who, client)  # it releases
            if client.token and not client.operation and client.renewals < self.bounds.renewals:
                yield self.begin(runtime, who, str(client.token))  # also when its time is over
            if True in client.valid:
                yield self.time_is_up(runtime, who, client)
        for at, column in enumerate(columns):
            if at and column == columns[at - 1]:
                continue
            node = column.node
            for who, queue in enumerate(column.queues):
                if queue:
                    yield from self.deliver(runtime, at, who)
            if node.holder >= 0 and not clients[node.holder].valid[node.lease]:
                yield self.with_node(runtime, at, node._replace(holder=-1, held=0, lease=0))
            if runtime.restarts and all(other.node.counts for other in columns):  # no majority forgets at once
                yield self.restart(runtime, at)
        if any(not column.node.counts for column in columns):
            yield from self.admit(runtime)

    # -- events

    def begin(self, runtime: Runtime, who: int, operation: str) -> Runtime:
        client = runtime.clients[who]
        client = client._replace(
            operation=operation,
            rounds=(),
            valid=(*client.valid, True),
            renewals=client.renewals + (operation != "take"),
        )
        return self.go_on(runtime, who, client)

    def advance(self, runtime: Runtime, who: int) -> Runtime:
        client = runtime.clients[who]
        replies = tuple(column.replies[who] for column in runtime.columns)
        return self.go_on(runtime, who, client._replace(rounds=(*client.rounds, replies)))

    def go_on(self, runtime: Runtime, who: int, client: Client) -> Runtime:
        """Run the protocol until it waits for replies or ends."""
        columns, size = runtime.columns, len(runtime.columns)
        while True:
            outcome = step(client.operation, size, client.rounds)
            if not isinstance(outcome, QuorumRound):
                return self.end(runtime._replace(columns=columns), who, client, outcome)
            if set(outcome.bodies.values()) == {REQUESTS.undo()}:
                return self.over(runtime._replace(columns=columns), who, client)
            client = client._replace(rounds=same_history(client.operation, size, client.rounds, outcome))
            lease = len(client.valid) - 1
            fresh: list[Column] = []
            for at, column in enumerate(columns):
                queue, replies = column.queues[who], "not asked"
                if at in outcome.bodies:
                    queue, replies = (*queue, (lease, client.round, outcome.bodies[at])), None
                fresh.append(Column(column.node, _put(column.queues, who, queue), _put(column.replies, who, replies)))
            columns = tuple(fresh)
            replies = tuple(column.replies[who] for column in columns)
            if not outcome.enough(_replies(replies)):
                return _sorted(runtime._replace(columns=columns, clients=_put(runtime.clients, who, client)))
            client = client._replace(rounds=(*client.rounds, replies))

    def end(self, runtime: Runtime, who: int, client: Client, outcome: Any) -> Runtime:
        if isinstance(outcome, dict):
            outcome = outcome["me"]
        lease = len(client.valid) - 1
        if not (isinstance(outcome, ClaimStatus) and outcome.state is State.ADMITTED):
            return self.over(runtime, who, client)
        others = [other for at, other in enumerate(runtime.clients) if at != who and other.holds >= 0]
        if others:
            self.found.violation = f"two hold at once: tokens {outcome.token} and {others[0].token}"
        elif outcome.token < runtime.last or (outcome.token == runtime.last and client.token != runtime.last):
            self.found.violation = f"token {outcome.token} is held after {runtime.last}"
        self.found.held.add(outcome.token)
        client = client._replace(operation="", rounds=(), holds=lease, token=outcome.token)
        return self.stop_waiting(runtime._replace(last=max(runtime.last, outcome.token)), who, client)

    def stop_waiting(self, runtime: Runtime, who: int, client: Client) -> Runtime:
        """Let a client wait for no reply any more."""
        columns = tuple(column._replace(replies=_put(column.replies, who, "")) for column in runtime.columns)
        return _sorted(runtime._replace(columns=columns, clients=_put(runtime.clients, who, client)))

    def over(self, runtime: Runtime, who: int, client: Client) -> Runtime:
        """End a client's leases, because it has failed or releases the lock.

        Its requests to leave are not simulated. Claims may expire on nodes at any moment, which has the same effect.
        """
        valid = (False,) * len(client.valid)
        return self.stop_waiting(runtime, who, Client(valid=valid, renewals=self.bounds.renewals))

    def time_is_up(self, runtime: Runtime, who: int, client: Client) -> Runtime:
        """Let the oldest lease of a client expire. An operation under that lease is given up."""
        lease = client.valid.index(True)
        client = client._replace(valid=_put(client.valid, lease, False))
        if client.operation and lease == len(client.valid) - 1:
            client = client._replace(operation="", rounds=(), holds=-1)
            return self.stop_waiting(runtime, who, client)
        if client.holds <= lease:
            client = client._replace(holds=-1)
        return runtime._replace(clients=_put(runtime.clients, who, client))

    def deliver(self, runtime: Runtime, at: int, who: int) -> Iterator[Runtime]:
        column, client = runtime.columns[at], runtime.clients[who]
        lease, number, message = column.queues[who][0]
        node, reply = column.node.do(who, lease, message, self.rules)
        column = column._replace(node=node, queues=_put(column.queues, who, column.queues[who][1:]))
        awaited = bool(client.operation) and number == client.round
        if runtime.late:  # nobody waits for the answer, or it is lost
            yield _sorted(
                runtime._replace(columns=_put(runtime.columns, at, column), late=runtime.late - (runtime.late < ANY))
            )
        if awaited:
            column = column._replace(replies=_put(column.replies, who, reply))
            runtime = runtime._replace(columns=_put(runtime.columns, at, column))
            round = step_again(client.operation, len(runtime.columns), client.rounds)
            if round.enough(_replies(one.replies[who] for one in runtime.columns)):
                yield self.advance(runtime, who)
            else:
                yield _sorted(runtime)

    def with_node(self, runtime: Runtime, at: int, node: Node) -> Runtime:
        return _sorted(runtime._replace(columns=_put(runtime.columns, at, runtime.columns[at]._replace(node=node))))

    def restart(self, runtime: Runtime, at: int) -> Runtime:
        """Restart a node, which loses its data and all requests on their way to it."""
        column = runtime.columns[at]
        relied = frozenset(
            (who, lease)
            for who, client in enumerate(runtime.clients)
            for lease, valid in enumerate(client.valid)
            if valid
        )
        node = column.node.restarted(relied, self.rules)
        column = Column(node, tuple(() for _ in column.queues), column.replies)
        return _sorted(runtime._replace(columns=_put(runtime.columns, at, column), restarts=runtime.restarts - 1))

    def admit(self, runtime: Runtime) -> Iterator[Runtime]:
        """Let a client read the state of the nodes, and readmit those that the real protocol readmits."""
        size = len(runtime.columns)
        for silent_node in (None, *range(size)):
            operation = readmit(size, REQUESTS, 0.0)
            next(operation)
            replies = [
                None if at == silent_node else self.state_of(runtime, column.node)
                for at, column in enumerate(runtime.columns)
            ]
            try:
                round = operation.send(replies)
            except StopIteration:
                continue
            columns = list(runtime.columns)
            for at, (_, highest) in round.bodies.items():
                floor = highest if self.rules.is_given_highest else 0
                columns[at] = columns[at]._replace(
                    node=columns[at].node._replace(counts=True, floor=floor, forgot=frozenset())
                )
            yield _sorted(runtime._replace(columns=tuple(columns)))

    def state_of(self, runtime: Runtime, node: Node) -> list[Any]:
        old = not any(runtime.clients[who].valid[lease] for who, lease in node.forgot)
        aged = old or not self.rules.waits
        highest = b"%d" % max(node.number, node.floor)
        return [int(node.counts), highest, b"100", b"1", b"1000" if aged else b"0"]


def _replies(replies: Iterable[Any]) -> list[Any]:
    return [NOT_ASKED if one == "not asked" else one for one in replies]


def _put(items: tuple[Any, ...], at: int, one: Any) -> tuple[Any, ...]:
    return (*items[:at], one, *items[at + 1 :])


def _sorted(runtime: Runtime) -> Runtime:
    """Return one state for all orders of the nodes, which are alike, without requests that cannot arrive any more."""
    if not runtime.late:
        rounds = [client.round if client.operation else -1 for client in runtime.clients]
        runtime = runtime._replace(
            columns=tuple(
                column._replace(
                    queues=tuple(
                        tuple(one for one in queue if one[1] == rounds[who]) for who, queue in enumerate(column.queues)
                    )
                )
                for column in runtime.columns
            )
        )
    return runtime._replace(columns=tuple(sorted(runtime.columns, key=hash)))


def check(bounds: Bounds, rules: Rules | None = None) -> Found:
    _alike.clear()
    step_again.cache_clear()
    return Checker(bounds, rules or Rules()).run()
