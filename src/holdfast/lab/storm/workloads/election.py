"""A workload in which members campaign for leadership, lead for a while and resign."""

from typing import override

from ....sync import Client
from .base import WAIT_S, Workload

NAME = "leader"
TERM_S = 0.4


class Elections(Workload):
    """A test in which processes take turns as the leader. There must never be two leaders at once."""

    name = "election"
    title = "campaign, lead for a while, resign, and campaign again"
    checkers = ("admission", "owners", "tokens", "fairness", "orphans", "progress", "agreement")
    turnstiles = (f"election:{NAME}",)
    cells = turnstiles

    @override
    def prepare(self, client: Client) -> None:
        self.election = client.election(NAME, ttl_s=self.member.ttl_s)

    @override
    def turn(self) -> None:
        payload = self.member.who.encode()
        with self.holding(self.turnstiles[0], lambda: self.election.campaign(payload, WAIT_S)):
            self.member.pause(TERM_S)
