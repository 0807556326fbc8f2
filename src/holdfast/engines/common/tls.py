"""Adds advice to TLS errors that are caused by the stricter certificate checks of Python 3.13 and later."""

from __future__ import annotations

STRICT_RULES = (
    "Key Identifier",
    "Basic Constraints of CA cert not marked critical",
    "does not include key usage extension",
    "Path length given",
    "Key usage keyCertSign invalid",
    "requires at least X509v3",
)
"""Phrases by which to recognise OpenSSL's errors about certificates that break RFC 5280.

Python rejects such certificates since version 3.13 (VERIFY_X509_STRICT). PostgreSQL connections are not affected,
because libpq accepts them.
"""


def reason(error: object) -> str:
    """Return the message of a connection error.

    If the cause is the stricter certificate check of Python 3.13 and later, add how to fix the server's certificate.
    """
    text = str(error)
    if not any(rule in text for rule in STRICT_RULES):
        return text
    return (
        f"{text}; Python 3.13 and later refuse this certificate, since it does not follow RFC 5280: create it again "
        "with the extensions subjectKeyIdentifier=hash and authorityKeyIdentifier=keyid"
    )
