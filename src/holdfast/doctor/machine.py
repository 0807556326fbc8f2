"""Checks this machine for stalls, system sleep, unreliable clocks and CPU throttling.

| check | severity | finding |
| --- | --- | --- |
| pauses | risky | This process was paused for more than 1 s. |
| pauses | note | This process was paused for more than 0.1 s. |
| suspend | note | The machine has been suspended since it started. |
| clock source | note | The kernel uses a slow clock source. |
| ntp | unknown | Whether the clock is synchronised could not be read. |
| ntp | note | The clock is not synchronised. |
| cpu limit | note | This container was throttled by its CPU limit. |

To include your program's garbage collections and calls that hold the GIL, run ``holdfast.doctor.machine.watch_pauses``
in a thread of that program.
"""

import contextlib
import ctypes
import gc
import math
import re
import sys
import time
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any, NamedTuple

from .._util.clock import in_seconds
from .._util.numbers import duration, percentile
from .findings import Finding, Findings, called, fine, note, risky, run, unknown

SLEEP_S = 0.001
LONG_PAUSE_S = 0.1
VERY_LONG_PAUSE_S = 1.0
SLOW_CLOCKS = ("hpet", "acpi_pm", "jiffies", "refined-jiffies", "pit")


class Pauses(NamedTuple):
    """The stalls of this process: by how much a sleep of 1 ms overslept, and the longest garbage collection."""

    watched_s: float
    sleeps: int
    worst_s: float
    p99_s: float
    gc_worst_s: float


class NtpState(NamedTuple):
    """Whether the system clock is synchronised, and how far it may be off."""

    synchronised: bool
    max_error_s: float
    drift_ppm: float


@dataclass(frozen=True, slots=True)
class Machine:
    """What could make this machine miss a renewal. What it does not report is None."""

    pauses: Pauses
    suspended_s: float | None
    """For how long the machine has been suspended since it started."""
    suspended_meanwhile_s: float | None
    """For how long the machine was suspended during the check."""
    clock_source: str | None
    ntp: NtpState | None
    throttled_s: float | None
    """How long this container has been throttled by its CPU limit in all."""
    throttled_share: float | None
    """The cgroup's ``nr_throttled / nr_periods``."""


def examine(watch_s: float) -> Machine:
    """Measure this machine, which takes ``watch_s``."""
    before_s = suspended_s()
    pauses = watch_pauses(watch_s)
    after_s = suspended_s()
    throttled = throttling(_cgroup_stat())
    return Machine(
        pauses=pauses,
        suspended_s=after_s,
        suspended_meanwhile_s=None if before_s is None or after_s is None else max(0.0, after_s - before_s),
        clock_source=_text("/sys/devices/system/clocksource/clocksource0/current_clocksource"),
        ntp=ntp_state(),
        throttled_s=None if throttled is None else throttled[0],
        throttled_share=None if throttled is None else throttled[1],
    )


def watch_pauses(watch_s: float | timedelta) -> Pauses:
    """Sleep for a millisecond again and again for ``watch_s``, and return how much longer that took."""
    watch_s = in_seconds(watch_s)
    overslept_s: list[float] = []
    collections: list[float] = [0.0]
    # When the current collection began. If that was missed, infinity keeps it from being the longest.
    began = math.inf

    def collected(phase: str, info: Mapping[str, Any]) -> None:
        nonlocal began
        if phase == "start":
            began = time.perf_counter()
        else:
            collections.append(time.perf_counter() - began)
            began = math.inf

    gc.callbacks.append(collected)
    started = now = time.perf_counter()
    try:
        while now - started < watch_s or not overslept_s:
            slept_at = now
            time.sleep(SLEEP_S)
            now = time.perf_counter()
            overslept_s.append(max(0.0, now - slept_at - SLEEP_S))
    finally:
        gc.callbacks.remove(collected)
    return Pauses(now - started, len(overslept_s), max(overslept_s), percentile(overslept_s, 0.99), max(collections))


def suspended_s() -> float | None:
    """Return how long this machine has been suspended since it started, or None if it does not tell."""
    if sys.platform == "darwin":
        # These two clocks differ only in that the second one stops while the machine sleeps.
        return max(0.0, time.clock_gettime(time.CLOCK_MONOTONIC_RAW) - time.clock_gettime(time.CLOCK_UPTIME_RAW))
    # On Linux, CLOCK_MONOTONIC stops while the machine is suspended, but CLOCK_BOOTTIME does not.
    if not hasattr(time, "CLOCK_BOOTTIME"):
        return None
    return max(0.0, time.clock_gettime(time.CLOCK_BOOTTIME) - time.clock_gettime(time.CLOCK_MONOTONIC))


class _Timex(ctypes.Structure):
    """The first fields of the kernel's ``struct timex``."""

    _fields_ = (
        ("modes", ctypes.c_uint), ("offset", ctypes.c_long), ("freq", ctypes.c_long), ("maxerror", ctypes.c_long),
        ("esterror", ctypes.c_long), ("status", ctypes.c_int), ("rest", ctypes.c_long * 32),
    )  # fmt: skip


_UNSYNCHRONISED = 0x40
_TIME_ERROR = 5


def ntp_state() -> NtpState | None:
    """Return whether the system clock is synchronised, and how far it may be off.

    The result is None if that cannot be read.
    """
    # With `modes` 0, adjtimex(2) only reads, and needs no privileges.
    if sys.platform != "linux":
        return None
    try:
        timex = _Timex()
        state: int = ctypes.CDLL(None, use_errno=True).adjtimex(ctypes.byref(timex))
    except OSError, AttributeError:
        return None
    if state < 0:
        return None
    synchronised = state != _TIME_ERROR and not timex.status & _UNSYNCHRONISED
    return NtpState(synchronised, timex.maxerror / 1e6, timex.freq / 65536)


def throttling(stat: str | None) -> tuple[float, float] | None:
    """Return the throttled seconds and the share of throttled periods in a cgroup's cpu.stat, or None."""
    found = {name: int(value) for name, value in re.findall(r"^(\w+) (\d+)$", stat or "", re.MULTILINE)}
    if "nr_throttled" not in found:
        return None
    took_s = found["throttled_usec"] / 1e6 if "throttled_usec" in found else found.get("throttled_time", 0) / 1e9
    return took_s, found["nr_throttled"] / max(1, found.get("nr_periods", 0))


def _cgroup_stat() -> str | None:
    group = re.search(r"^0::(.*)$", _text("/proc/self/cgroup") or "", re.MULTILINE)
    paths = [f"/sys/fs/cgroup{group[1]}/cpu.stat"] if group else []
    for path in (*paths, "/sys/fs/cgroup/cpu.stat", "/sys/fs/cgroup/cpu/cpu.stat"):
        text = _text(path)
        if text and "nr_throttled" in text:
            return text
    return None


def _text(path: str) -> str | None:
    with contextlib.suppress(OSError, UnicodeDecodeError):
        return Path(path).read_text().strip()
    return None


def judge(machine: Machine) -> list[Finding]:
    return [found for check in (pauses, suspend, clock_source, ntp, cpu_limit) for found in run(check, machine)]


def pauses(machine: Machine) -> Findings:
    found = machine.pauses
    what = f"this process stalled for up to {duration(found.worst_s)} during a measurement of {found.watched_s:.1f} s"
    why = (
        "such stalls delay the renewal of leases, and a lease that is renewed too late is lost. Your "
        "program's own pauses, such as long garbage collections, add to the delay"
    )
    if found.worst_s > VERY_LONG_PAUSE_S:
        fix = "give the machine or container more CPU, use a longer ttl_s, or let a separate process renew the leases: "
        yield risky(what, why, f"{fix}connect(…, renewer='process')")
    elif found.worst_s > LONG_PAUSE_S:
        fix = (
            "give the machine or container more CPU, or use the ttl_s that this report suggests, which "
            "survives ten times the measured stall"
        )
        yield note(what, why, fix)
    else:
        yield fine(what)


def suspend(machine: Machine) -> Findings:
    if machine.suspended_s is None:
        return
    if machine.suspended_s < 1:
        yield fine("this machine has not been suspended since it started")
    else:
        yield note(
            f"this machine has been suspended for {machine.suspended_s:.0f} s since it started",
            (
                "a lease can expire while its holder's machine is suspended. After waking up, the holder may "
                "finish a write before it notices. Only storage that checks fencing tokens, such as "
                "Client.cell(), refuses that write"
            ),
            "do not suspend machines that hold locks",
        )


@called("clock source")
def clock_source(machine: Machine) -> Findings:
    if (source := machine.clock_source) in SLOW_CLOCKS:
        what = f"the kernel uses the slow clock source {source}"
        why = "reading the time takes a microsecond or more, and with some slow clock sources the time can jump"
        fix = (
            "boot the kernel with clocksource=tsc; if this is a virtual machine, you can also use the "
            "hypervisor's clock source, such as kvm-clock"
        )
        yield note(what, why, fix)
    elif source is not None:
        yield fine(f"the kernel uses the clock source {source}")


def ntp(machine: Machine) -> Findings:
    why = (
        "clocks that are not synchronised drift apart, and servers use their own clocks to compute fencing "
        "tokens and lease expiry times"
    )
    if machine.ntp is None:
        what = "could not find out whether this machine's clock is synchronised"
        yield unknown(what, why, "check it yourself with chronyc tracking or timedatectl")
    elif not machine.ntp.synchronised:
        fix = "run chrony or systemd-timesyncd (for a container: on its host)"
        yield note("this machine's clock is not synchronised", why, fix)
    else:
        yield fine(f"this machine's clock is synchronised, within {duration(machine.ntp.max_error_s)}")


@called("cpu limit")
def cpu_limit(machine: Machine) -> Findings:
    if machine.throttled_s and machine.throttled_share and machine.throttled_share >= 0.001:
        yield note(
            (
                f"this container reached its CPU limit in {machine.throttled_share:.1%} of its CPU quota periods, "
                f"and was throttled for {machine.throttled_s:.1f} s in all"
            ),
            "no lease is renewed while the container is throttled, which lasts up to a tenth of a second each time",
            "raise or remove the container's CPU limit",
        )
