"""The requests by which the clients of a quorum stamp its nodes, and share a loss and its end."""

from ..._transport.redis.protocol import ScriptCall, bulk
from ...contract import Request
from ...errors import Misuse
from . import scripts
from .losses import QuorumLosses, Stamped, Unposted
from .node_layout import QuorumFlag
from .nodes import HISTORY_KEY, NODE_KEYS, QuorumNodes, QuorumOperation
from .rounds import Operation, QuorumRound, answers_are_decided, at_once, check_majority, everywhere


class QuorumBoard:
    """The `LossBoard` of a quorum. A loss concerns all namespaces, and an operator ends the recovery delay of one."""

    def __init__(self, losses: QuorumLosses, namespace: str) -> None:
        self._losses = losses
        self._namespace = namespace

    def stamp(self) -> Operation[None]:
        """Stamp the nodes that are due, without waiting. Each replies before it does to the round that follows."""
        if due := self._losses.take_due():
            yield QuorumRound(dict.fromkeys(due, self._call()), at_once)

    def share(self) -> Request[None]:
        return Request("share", QuorumOperation(self._share))

    def end_delay(self) -> Request[None]:
        return Request("end_delay", QuorumOperation(self._end_delay))

    def _share(self, nodes: QuorumNodes) -> Operation[None]:
        losses = self._losses
        undated = losses.continuity.undated()
        unposted = losses.unposted
        try:
            replies = yield from self._exchange(nodes, "share", self._call(unposted))
        except Misuse:  # a user who may only read can still ask for the status
            return
        if unposted is None:
            return
        if losses.unposted is unposted:
            losses.unposted = None
        for loss in undated:
            losses.continuity.date(loss, min(reply.loss_age_s for reply in replies))

    def _end_delay(self, nodes: QuorumNodes) -> Operation[None]:
        yield from self._exchange(nodes, "end_delay", self._call(ends=True))
        yield from nodes.readmit(longest_stop_s=0.0)

    def _exchange(self, nodes: QuorumNodes, what: str, call: ScriptCall) -> Operation[list[Stamped]]:
        replies = yield QuorumRound(everywhere(nodes.size, call), answers_are_decided)
        check_majority(what, replies)
        stamps = [stamped for reply in replies if (stamped := Stamped.of(reply)) is not None]
        for stamped in stamps:
            self._losses.stamped(stamped)
        return stamps

    def _call(self, loss: Unposted | None = None, *, ends: bool = False) -> ScriptCall:
        now = self._losses.now()
        ages_s = ("", "") if loss is None else (repr(now - loss.at), repr(now - loss.since))
        args: list[str | bytes] = [repr(now), self._namespace, QuorumFlag.YES if ends else QuorumFlag.NO, *ages_s]
        return ScriptCall(scripts.STAMP, 9, bulk("3") + NODE_KEYS + bulk(HISTORY_KEY) + b"".join(map(bulk, args)))
