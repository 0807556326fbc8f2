"""A counter without a fence, which only its lock protects."""

from ..checks.breaches import name_of
from ..checks.excuses import excuse
from ..host import Held, Host


def register(key: str) -> str:
    """Return the name of the counter that the lock ``key`` protects."""
    return f"register of {key}"


def read_register(host: Host, held: Held) -> int:
    """Return the value of the counter that a lease protects."""
    value: int = host.environment.files.get(register(held.key), 0)
    return value


def count_from(host: Host, held: Held, seen: int) -> None:
    """Store one more than ``seen``, which the holder has read before, if it still believes that it holds its lease."""
    if held.id not in host.held or not held.lease.is_held:
        return
    environment, key, id = host.environment, register(held.key), host.new_id()
    host.note("call", id=id, op="incr", key=key)
    call, last = environment.events[-1], f"last write of {key}"
    if seen != (stored := read_register(host, held)):
        # Either writer may be the one without a claim. If its update stayed lost, no later one could be checked.
        for write in (call, environment.files[last]):
            if excused := excuse("register", [write], name_of(key), environment.breaches):
                environment.excused.append(excused)
                seen = stored
                break
    environment.files[key], environment.files[last] = seen + 1, call
    host.note("done", id=id, value=seen + 1)
