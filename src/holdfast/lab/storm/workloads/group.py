"""A workload in which each member joins a group once, and must be in it whenever the engine can be reached."""

from typing import override

from ....model import UNBOUNDED
from ....sync import Client
from .base import Workload

NAME = "members"


class Groups(Workload):
    """Members that join a group and stay, whatever happens to their claims."""

    name = "group"
    title = "join a group once, and stay in it through all faults"
    checkers = ("orphans", "agreement")
    needs = ("groups",)
    turnstiles = (f"group:{NAME}",)
    capacities = {turnstiles[0]: UNBOUNDED}  # noqa: RUF012

    @override
    def prepare(self, client: Client) -> None:
        self.group = client.group(NAME)

    @override
    def turn(self) -> None:
        membership = self.group.join(ttl_s=self.member.ttl_s)
        with self.recorder.member_of(self.turnstiles[0]):
            self.member.finishing.wait()
        membership.release()
