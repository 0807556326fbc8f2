"""The program that each worker process of `bench.fleet` runs: ``python -m bench.fleet.process``.

It reads its options from stdin as one line of JSON, creates a `Member`, and prints ``ready`` once it is connected. Each
further line names a method of that `Member` to call, such as ``join``. The process ends when its stdin is closed.
"""

import json
import logging
import sys
import warnings

from . import peers
from .member import Candidate, Member, Owner

KINDS: dict[str, type[Member]] = {"candidate": Candidate, "owner": Owner, **peers.KINDS}


def main() -> None:
    """Run one benchmark worker. Read its options from stdin, and then execute one command for each further line."""
    logging.basicConfig(level=logging.ERROR)
    warnings.simplefilter("ignore")
    options = json.loads(sys.stdin.readline())
    member = KINDS[options["kind"]](options)
    print("ready", flush=True)
    for line in sys.stdin:
        getattr(member, line.strip())()
        print("done", flush=True)


if __name__ == "__main__":
    main()
