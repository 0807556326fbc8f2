"""APScheduler 3 on several machines, one of which runs the jobs."""

from .scheduler import LeaderOnly

__all__ = ["LeaderOnly"]
