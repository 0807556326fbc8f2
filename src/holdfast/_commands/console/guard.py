"""Protection of the console: which requests it answers, and what browsers may do with the page."""

import contextlib
import hmac
import ipaddress
from collections.abc import Collection
from urllib.parse import urlsplit

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
        "require-trusted-types-for 'script'; trusted-types 'none'"  # makes browsers refuse to turn text into HTML
    ),
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-cache",
}


class RequestGuard:
    """Middleware that refuses requests from other web sites.

    Against DNS rebinding, the Host header must be an IP address, localhost or one of ``names``.
    """

    def __init__(self, app: ASGIApp, names: Collection[str] = ()) -> None:
        self._app = app
        self._names = {"localhost", *(name.lower() for name in names)}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return

        async def send_protected(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(HEADERS)
            await send(message)

        headers = Headers(scope=scope)
        if why := self._why_refused(headers, scope["method"]):
            await PlainTextResponse(f"{why}\n", 403)(scope, receive, send_protected)
        else:
            await self._app(scope, receive, send_protected)

    def _why_refused(self, headers: Headers, method: str) -> str:
        """Return why a request is refused, or "" if it is allowed."""
        host = headers.get("host", "")
        if not self._is_own_host(host):
            return (
                "the console answers only if the host in the URL is an IP address, localhost or a name that "
                "--name allows"
            )
        origin = headers.get("origin")
        if (origin is not None or method != "GET") and not _is_page_of(origin or "", host):
            return "the console answers no requests from pages of other sites"
        return ""

    def _is_own_host(self, host: str) -> bool:
        with contextlib.suppress(ValueError):
            name = urlsplit(f"//{host}").hostname or ""
            if name.lower() in self._names:
                return True
            ipaddress.ip_address(name)
            return True
        return False


def _is_page_of(origin: str, host: str) -> bool:
    """Return whether the Origin header has the same host and port as the Host header."""
    try:
        return urlsplit(origin).netloc == host
    except ValueError:
        return False


def has_token(headers: Headers, token: str) -> bool:
    """Return whether a request has the bearer ``token``. The comparison takes constant time."""
    given = headers.get("authorization", "").removeprefix("Bearer ")
    return hmac.compare_digest(given.encode("latin-1", "replace"), token.encode())
