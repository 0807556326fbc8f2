"""Makes text safe to show: no passwords of URLs, and no control characters."""

import re
from urllib.parse import unquote

HIDDEN = "***"

_SECRET_OPTION = re.compile(r"passw|secret|credential|listen_url", re.IGNORECASE)
_OPTION = re.compile(r"([?&])([^=&?#]+)=([^&]*)")
_HOST = re.compile(r"(\[[^\]]*\]|[^:\[\]]*)(:\d*)?")
_PLAIN_TEXT = re.compile(r"[^:@=]*(:\d+)?")
_URL = re.compile(
    r"(\w[\w+.-]*://|\b(redis|valkey|postgres|etcd|zookeeper|mysql|mariadb)[\w+]*[:/])([^\s'\"]*[^\s'\".,:;)])?"
)
"""Matches a URL inside a message, excluding any punctuation that follows. It also matches mistyped
URLs such as ``redis:/host``.
"""
_SIGN_OF_PASSWORD = re.compile(r"://|[:/][^:/]*+[:/].*@|pwd", re.IGNORECASE)
"""Finds what a name like ``redis:user@x`` lacks: a real URL, a login as in ``redis:user:password@``, or ODBC's key."""


def printable(text: str) -> str:
    """Return ``text`` for one line, without control characters and the passwords of URLs.

    Use this for all text from the engine, such as the names of holders, since any of its clients can choose that.
    """
    return _without_controls(without_passwords(text))


def printable_name(name: str) -> str:
    """Do as `printable` does, but keep a name that only begins like a URL, such as ``mysql:shard=3``."""
    may_have_password = _SIGN_OF_PASSWORD.search(name) or _is_secret(name)
    return printable(name) if may_have_password else _without_controls(name)


def printable_address(address: str) -> str:
    """Do as `printable_name` does, for ``kind:name``."""
    kind, colon, name = address.partition(":")
    return _without_controls(kind) + colon + printable_name(name)


def _without_controls(text: str) -> str:
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else "\N{REPLACEMENT CHARACTER}" for char in text)


def without_passwords(text: str) -> str:
    """Return ``text`` with the passwords in its URLs replaced by ``***``.

    The literal ``user:password@`` is left alone, because messages use it to show how a URL is written.
    """
    return _URL.sub(_masked_in_text, text) if "@" in text or "=" in text else text


def _masked_in_text(found: re.Match[str]) -> str:
    url = found[0]
    return masked_url(url) if re.search("[@=]", url) and "user:password@" not in url else url


def masked_url(url: str) -> str:
    """Return a URL with ``***`` in place of passwords. If the URL is not valid, more than that may be hidden."""
    scheme, separator, rest = url.partition("://")
    if not separator:
        return url if _PLAIN_TEXT.fullmatch(url) else HIDDEN
    rest = _OPTION.sub(lambda found: f"{found[1]}{found[2]}={HIDDEN}" if _is_secret(found[2]) else found[0], rest)
    login, at, rest = rest.rpartition("@")
    if at:
        user, colon, _ = login.partition(":")
        # Only PostgreSQL URLs may have the form `user@host`. In any other URL, a lone word before the @ is
        # probably a password, so hide it.
        login = HIDDEN if re.search(r"[/?#]", user) or not (colon or scheme.startswith("postgres")) else user
        login += f":{HIDDEN}" if colon and login != HIDDEN else ""
    end = min((place for place in map(rest.find, "/?#") if place >= 0), default=len(rest))
    hosts = [host if _HOST.fullmatch(host) else HIDDEN for host in rest[:end].split(",")]
    return f"{scheme}{separator}{login}{at}{','.join(hosts)}{rest[end:]}"


def _is_secret(option: str) -> bool:
    return _SECRET_OPTION.search(unquote(option)) is not None
