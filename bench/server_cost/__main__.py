"""Print the CPU time that a server spends and the bytes that it writes for each lock operation. holdfast is compared
with a minimal hand-written lock.

``python -m bench.server_cost postgres etcd`` measures the named engines. Without arguments, it measures all.
`python -m bench locks` writes holdfast's costs to bench/results/servers.md, as multiples of the hand-written
lock's costs.
"""

import sys

from ..common import machine
from .costs import measure
from .page import details
from .servers import KINDS

if __name__ == "__main__":
    print(machine() + "\n")
    for name in sys.argv[1:] or KINDS:
        print(f"### {KINDS[name].title}\n\n{details(measure(name))}", flush=True)
