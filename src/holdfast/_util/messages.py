"""Makes text safe for logs and messages."""

from __future__ import annotations

import logging

from .secret_url import without_passwords


def printable(text: str) -> str:
    """Return ``text`` for one line, without control characters and the passwords of URLs.

    Use this for the names of locks and their holders, since any client of the engine can choose those.
    """
    text = without_passwords(text)
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else "\N{REPLACEMENT CHARACTER}" for char in text)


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
