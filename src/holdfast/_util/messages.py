"""Loggers whose lines are safe to show."""

import logging

from .._printable import printable

NAME_UNANSWERED = "the name server has not answered for"
"""Marks the error of a look-up that is still running. Of such an error, only the text gets through every driver."""


def get_logger(name: str) -> logging.Logger:
    """Return a logger whose messages have one line each, and show no passwords of URLs."""
    logger = logging.getLogger(name)
    logger.addFilter(_sanitize_record)
    return logger


def _sanitize_record(record: logging.LogRecord) -> bool:
    """Make the arguments of a log record `printable`. This filter drops no record."""
    if isinstance(record.args, tuple):
        record.args = tuple(map(_safe, record.args))
    return True


def _safe(arg: object) -> object:
    if isinstance(arg, (int, float)):
        return arg
    text = str(arg)
    safe = printable(text)
    return arg if safe == text else safe
