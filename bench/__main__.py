"""Run a benchmark that writes a page of bench/results: ``python -m bench NAME [OPTION …]``."""

import argparse
import os
import sys

MODULES = {
    "availability": "bench.availability",
    "batched-sale": "bench.batched_sale",
    "busy-lock": "bench.busy_lock",
    "choosing": "bench.choosing",
    "flash-sale": "bench.rush.sale",
    "fleet": "bench.fleet",
    "locks": "bench.locks",
    "placement": "bench.placement",
    "rehearsal": "bench.availability.rehearsal",
    "rush": "bench.rush",
    "scale": "bench.scale",
    "store": "bench.store",
}


def main() -> None:
    parser = argparse.ArgumentParser(
        "python -m bench",
        description="Run a benchmark. bench/README.md says what each measures, and how long it takes.",
    )
    parser.add_argument("name", choices=MODULES, metavar="NAME", help=", ".join(MODULES))
    parser.add_argument("options", nargs=argparse.REMAINDER, metavar="OPTION", help="the benchmark's own options")
    arguments = parser.parse_args()
    # The benchmark must be the main module, because its worker processes and saved results refer to it by that name.
    os.execv(sys.executable, [sys.executable, "-m", MODULES[arguments.name], *arguments.options])


if __name__ == "__main__":
    main()
