"""Check who can use an engine's servers: whether they ask for a password, and whether TLS protects the connections.

These findings are only notes if all servers are on this machine.

| check | severity | finding |
| --- | --- | --- |
| password | risky | The server needs no password. |
| tls | risky | TLS is off, or the server's certificate or host name is not verified. |
"""

from collections.abc import Callable

from .._transport.urls import is_loopback
from ..engines.common.facts import ServerAccess
from .findings import Finding, Findings, fine, note, risky, run


def judge(access: ServerAccess) -> list[Finding]:
    """Return the findings on passwords and TLS. A lack is risky, or only a note if all servers are on this machine."""
    return run(password, access) + run(tls, access)


def password(access: ServerAccess) -> Findings:
    if access.login:
        yield fine("clients have to log in")
    else:
        yield _lack(access)(
            "this client did not need a password",
            ("everybody who can reach the server can take and remove every lock, and read and change all cells"),
            "give the server a password, and add it to the URL (docs/managed-services.md#least-privilege)",
        )


def tls(access: ServerAccess) -> Findings:
    if not access.encrypted:
        yield _lack(access)(
            "the connection is not encrypted",
            ("anyone who can intercept the connection can read passwords and cells, and can impersonate the server"),
            "set up TLS on the server, and turn on TLS in the connection URL (docs/engines.md#tls)",
        )
    elif not access.verified:
        yield _lack(access)(
            "the connection is encrypted, but the server's certificate or host name is not checked",
            "another server could impersonate this one, and learn the password",
            "have TLS check both (docs/engines.md#tls)",
        )
    else:
        yield fine("the connection is encrypted, and the server's certificate is checked")


def _lack(access: ServerAccess) -> Callable[[str, str, str], Finding]:
    return note if all(map(is_loopback, access.hosts)) else risky
