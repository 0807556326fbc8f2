"""Rehearse the guide's settings for production: ``python -m bench rehearsal``.

A full run writes its table into bench/results/availability.md. The exit code is 1 if a verdict falls short:
if a host has one of that table's errors, if its pages lose over 5 s, or if a planned failover, a restart, a killed
worker or a killed primary costs its orders over 2 s more than the server is away.
"""

import argparse
import itertools
import shutil
import sys
from pathlib import Path

from ...common import machine, pages, parts
from . import PLACES, settings, trial, verdicts
from .deployments import DEPLOYMENTS
from .faults import FAULTS
from .hosts import HOSTS


def publish(results: verdicts.Results) -> None:
    libraries = parts.versions("redis", "kazoo", "gunicorn", "uvicorn", "uwsgi", "celery")
    origin = parts.Origin("python -m bench rehearsal", machine(), libraries)
    blocks = {"rehearsal-run": origin, "rehearsal": verdicts.figures(results)}
    pages.write("availability", blocks, owns=lambda place: place in PLACES)


def main() -> int:
    parser = argparse.ArgumentParser("python -m bench rehearsal", description=__doc__)
    parser.add_argument("--engine", nargs="+", choices=DEPLOYMENTS, help="only these engines")
    parser.add_argument("--fault", nargs="+", choices=FAULTS, help="only these faults")
    parser.add_argument("--host", nargs="+", choices=HOSTS, help="only these hosts")
    parser.add_argument("--check", action="store_true", help="write no page")
    parser.add_argument("--out", type=Path, default=parts.SAVED / "rehearsal", help="the folder for logs and notes")
    options = parser.parse_args()
    recommended = settings.read()
    results: dict[tuple[str, str], dict[str, trial.Outcome]] = {}
    for engine, fault in itertools.product(options.engine or DEPLOYMENTS, options.fault or FAULTS):
        folder = options.out.resolve() / f"{engine}-{fault}"
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        with trial.running(folder, engine, recommended, options.host or HOSTS) as (deployment, hosts):
            results[engine, fault] = trial.measure(deployment, hosts, FAULTS[fault])
        parts.say(verdicts.report(results).splitlines()[-1])
    print(f"Seconds without service, for orders / pages. The logs are in {options.out}.\n\n{verdicts.report(results)}")
    is_full_run = not (options.engine or options.fault or options.host)
    if is_full_run and not options.check:
        publish(results)
    return 0 if verdicts.all_hold(results) else 1


if __name__ == "__main__":
    sys.exit(main())
