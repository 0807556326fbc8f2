"""Re-exports `Member` and `MemberEvent` from `groups.roster`, so that their old import path still works."""

from .groups.roster import Member as Member
from .groups.roster import MemberEvent as MemberEvent
