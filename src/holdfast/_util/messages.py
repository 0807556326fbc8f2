"""Makes user-supplied text safe for logs and messages. Control characters, including newlines, are replaced, and
passwords in URLs are hidden.
"""

from __future__ import annotations

import logging

from .secret_url import without_passwords


def printable(text: str) -> str:
    """Return ``text`` in a form that is safe to print on one line. Replace control characters, and
    hide any passwords in URLs.

    Use this for the names of locks and their holders, since any client of the server can choose those.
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
    """Sanitize the arguments of a log record: hide passwords in URLs, and replace control characters with U+FFFD.

    This is a logging filter. It always returns True, so no record is dropped.
    """
    if isinstance(record.args, tuple):
        record.args = tuple(map(_safe, record.args))
    return True


def _safe(arg: object) -> object:
    if isinstance(arg, (int, float)):
        return arg
    text = str(arg)
    safe = printable(text)
    return arg if safe == text else safe
