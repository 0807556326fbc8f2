"""The state that the threads of one worker process share in a fault-injection test: its options, its holdfast
client and its event recorder.
"""

import random
import threading
from pathlib import Path
from typing import Any

from ...engines import resolve
from ...sync import Client
from ..history import Writer
from .recorder import Recorder
from .reporter import Reporter


class StormMember:
    """The state that all threads of one process in a fault-injection test share, such as its
    client and its event recorder.
    """

    client: Client
    recorder: Recorder
    reporter: Reporter

    def __init__(self, options: dict[str, Any]) -> None:
        self.options = options
        self.who: str = options["who"]
        self.ttl_s: float = options["ttl_s"]
        self.folder = Path(options["folder"])
        self.write = Writer(self.folder, self.who)
        self.random = random.Random(f"{options['seed']} {self.who}")
        self.finishing = threading.Event()
        """Set when the workloads must finish their current turn and stop."""
        self.connect()

    def connect(self) -> None:
        """Connect to the servers. From then on, each lock that this process acquires or loses is
        recorded in the test's history.
        """
        self.recorder = Recorder(self.write)
        url = self.options["url"]
        namespace = self.options["namespace"]
        self.client = Client(resolve(url, namespace, None), hooks=[self.recorder], owner=self.who)
        self.recorder.session = self.client.session
        self.reporter = Reporter(self.client.session, self.write)

    def disconnect(self) -> None:
        """Close the connections to the servers."""
        self.reporter.stop()
        self.client.close()

    def pause(self, most_s: float) -> None:
        """Sleep for a random time of up to ``most_s`` seconds. Return early if this test process is told to finish."""
        self.finishing.wait(self.random.uniform(0, most_s))
