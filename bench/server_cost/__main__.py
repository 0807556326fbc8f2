"""Print the server's own processor time and written bytes for each operation, beside the same by hand.

``python -m bench.server_cost postgres etcd`` measures these engines; without arguments, all. `make bench` writes the
ratios to docs/measured/servers.md.
"""

from __future__ import annotations

import sys

from ..common import machine
from .costs import measure
from .page import details
from .servers import KINDS

if __name__ == "__main__":
    print(machine() + "\n")
    for name in sys.argv[1:] or KINDS:
        print(f"### {KINDS[name].title}\n\n{details(measure(name))}", flush=True)
