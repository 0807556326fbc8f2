"""Adds advice to TLS errors."""

from __future__ import annotations

STRICT_RULES = (
    "Key Identifier",
    "Basic Constraints of CA cert not marked critical",
    "does not include key usage extension",
    "Path length given",
    "Key usage keyCertSign invalid",
    "requires at least X509v3",
)
"""Phrases in OpenSSL's errors about certificates that break RFC 5280. libpq accepts those certificates."""


def reason(error: object) -> str:
    """Return the message of a connection error, with advice if Python's strict checks are the cause."""
    text = str(error)
    if not any(rule in text for rule in STRICT_RULES):
        return text
    return (
        f"{text}; Python 3.13 and later refuse this certificate, since it does not follow RFC 5280: create it again "
        "with the extensions subjectKeyIdentifier=hash and authorityKeyIdentifier=keyid"
    )
