"""A scheduler of APScheduler, as a user writes it. Type checkers find no error in it."""

# pyright: strict
# APScheduler has no type annotations of its own.
# pyright: reportMissingTypeStubs=false, reportUnknownMemberType=false

from apscheduler.schedulers.background import BackgroundScheduler

import holdfast
from holdfast.integrations.apscheduler import LeaderOnly


class Scheduler(LeaderOnly, BackgroundScheduler):
    pass


hf = holdfast.connect()
scheduler = Scheduler(hf, "jobs", ttl_s=10, timezone="UTC")


@hf.lock("report")
def report(day: int = 1) -> None:
    print(day)


scheduler.add_job(report, "interval", minutes=1, id="report")
scheduler.start()
