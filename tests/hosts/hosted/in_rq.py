import job  # noqa: F401  # before the forks, as RQ advises
import rq


class Worker(rq.Worker):
    def subscribe(self):
        """Listen for no commands. At shutdown, RQ sometimes waits a minute for the thread that listens."""
