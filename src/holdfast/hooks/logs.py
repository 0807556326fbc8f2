"""A hook that writes the events of leases to Python's logging."""

import logging

from .._printable import printable
from .._util.messages import get_logger
from .event import BatchEvent, Event, as_monitored
from .route_event import RouteEvent

log = get_logger("holdfast.lease")
route_log = get_logger("holdfast.route")

LEVELS = {
    "lost": logging.ERROR,
    **dict.fromkeys(("unsure", "avoided", "kept"), logging.WARNING),
    **dict.fromkeys(("gave_up", "restored", "added", "removed"), logging.INFO),
}


class LeaseLogRecord(logging.LogRecord):
    """A log record with an event's values as plain attributes.

    The `Event` itself is in a slot, and so not in the ``__dict__``: structured formatters write that out, and cannot
    serialize it. In structlog, the key ``event`` would also clash with the message.
    """

    __slots__ = ("event",)

    event: Event


def log_events(event: Event | RouteEvent) -> None:
    """Log an event of a lease to the logger ``holdfast.lease``.

    ``lost`` is logged at the level ERROR, ``unsure`` at WARNING, ``gave_up`` at INFO, and all other events at DEBUG.

    For structured logs, the record has the fields ``holdfast_event``, ``holdfast_kind``, ``holdfast_name``,
    ``holdfast_token``, ``holdfast_claim``, ``holdfast_engine``, ``holdfast_elapsed_s`` and ``holdfast_why``. A
    ``batch`` also has ``holdfast_batch_size``. Handlers find the event itself as ``record.event``. To see the fields in
    structlog, add ``structlog.stdlib.ExtraAdder()`` to its ``foreign_pre_chain``.

    A `RouteEvent` goes to ``holdfast.route``: ``avoided`` and ``kept`` at WARNING, other changes of nodes at INFO.
    """
    if isinstance(event, Event):
        event = as_monitored(event)
    level = LEVELS.get(event.kind, logging.DEBUG)
    if isinstance(event, RouteEvent):
        route_log.log(level, "%s: %s %s %s", event.name or "router", event.kind, event.node, event.why)
        return
    if not log.isEnabledFor(level):
        return
    file, line, function, _ = log.findCaller()
    args = (
        event.turnstile.address,
        event.kind,
        event.token,
        event.claim.id,
        event.elapsed_s,
        f": size={event.size}" if isinstance(event, BatchEvent) else event.why and f": {event.why}",
    )
    message = "%s %s token=%d claim=%s after %.3f s%s"
    made = log.makeRecord(log.name, level, file, line, message, args, None, function, _fields(event))
    record = LeaseLogRecord.__new__(LeaseLogRecord)
    # Copy all fields, including any that the application's own log record factory has added.
    record.__dict__.update(made.__dict__)
    record.event = event
    log.handle(record)


def _fields(event: Event) -> dict[str, object]:
    fields: dict[str, object] = {
        "holdfast_event": event.kind,
        "holdfast_kind": event.turnstile.kind,
        "holdfast_name": printable(event.turnstile.name),
        "holdfast_token": event.token,
        "holdfast_claim": event.claim.id,
        "holdfast_engine": event.engine,
        "holdfast_elapsed_s": round(event.elapsed_s, 6),
        "holdfast_why": printable(event.why),
    }
    if isinstance(event, BatchEvent):
        fields["holdfast_batch_size"] = event.size
    return fields
