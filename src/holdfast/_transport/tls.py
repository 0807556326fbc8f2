"""Makes the TLS contexts of clients, and adds advice to TLS errors."""

import ssl
from collections.abc import Mapping

from .._insides.interruptions import raise_interruption

TLS_OPTIONS = ("ca", "cert", "key", "key_password", "verify")

STRICT_RULES = (
    "Key Identifier",
    "Basic Constraints of CA cert not marked critical",
    "does not include key usage extension",
    "Path length given",
    "Key usage keyCertSign invalid",
    "requires at least X509v3",
)
"""Phrases in OpenSSL's errors about certificates that break RFC 5280. libpq accepts those certificates."""


def client_context(options: Mapping[str, str | None]) -> ssl.SSLContext:
    """Return a context for the `TLS_OPTIONS` of a URL. Raises `OSError` for an unreadable file.

    Without a CA, it trusts the system's. With ``verify=no``, neither the server's certificate nor its name is checked.
    """
    try:
        context = ssl.create_default_context(cafile=options.get("ca"))
        if (cert := options.get("cert")) is not None:
            context.load_cert_chain(cert, options.get("key"), options.get("key_password"))
    except OSError as error:
        raise unreadable("ca=, cert= or key=", error) from None
    if options.get("verify") == "no":
        context.check_hostname = False  # first, or `ssl` refuses the next line
        context.verify_mode = ssl.CERT_NONE
    return context


def unreadable(options: str, error: OSError) -> OSError:
    """Return an error that names the URL's ``options``. That of `ssl` names no file, and looks like the network's."""
    raise_interruption(error)
    return OSError(f"could not read the TLS file given as {options}: {error}")


def reason(error: object) -> str:
    """Return the message of a connection error, with advice if Python's strict checks are the cause."""
    text = str(error)
    if not any(rule in text for rule in STRICT_RULES):
        return text
    return (
        f"{text}; Python refuses this certificate, since it does not follow RFC 5280: create it again "
        "with the extensions subjectKeyIdentifier=hash and authorityKeyIdentifier=keyid"
    )
