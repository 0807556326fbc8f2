"""The HTTP endpoints of holdfast's web console, a page that shows the live status of locks.

They serve the page and its updates. They also let a user evict a lock's holder, hand over a leadership, or move all
data off a store's server.
"""

from __future__ import annotations

import contextlib
import functools
import json
from collections.abc import AsyncGenerator, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import JSONResponse, Response, StreamingResponse
from starlette.routing import Route

from .. import __version__
from ..errors import HoldfastError, Misuse
from ..messages import get_logger
from ..model import MAX_NAME_BYTES
from ..status.evict import evict, find_claims
from ..sync import Client
from .collector import FLEET, PART
from .guard import RequestGuard, has_token
from .stores import StoreOverview
from .updates import UpdateHub

log = get_logger("holdfast.console")

HAND_OVER_S = 60.0
"""How many seconds the web console waits for a new leader, after asking an election's current leader to step down."""

MOST_BYTES = 1 << 17
"""The largest body of a request."""

MEDIA_TYPES = {
    ".html": "text/html",
    ".css": "text/css",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
    ".txt": "text/plain",
}
"""The media types of the page's files. The module `mimetypes` would give other results on some machines."""


@dataclass(frozen=True, kw_only=True)
class ConsoleSettings:
    """The settings of the web console.

    - ``engine``: the engine's name, as the page shows it.
    - ``token``: the access token. A browser must send it to change anything, such as to evict a lock's holder.
    - ``closed``: if true, even viewing the status requires the access token.
    - ``names``: the host names that are allowed in the console's URL, besides localhost and IP addresses.
    - ``stores``: the names of the key-value stores that the page shows.
    - ``probe``: if true, the console acquires a test lock each second, to measure how long that takes.
    """

    engine: str
    token: str = field(default="", repr=False)
    changes: bool = False
    closed: bool = False
    names: Collection[str] = ()
    stores: Sequence[str] = ()
    probe: bool = False


class Console:
    """The web application that shows the status of locks in a browser."""

    def __init__(self, client: Client, settings: ConsoleSettings) -> None:
        self._client, self._settings = client, settings
        self._hub: UpdateHub
        self._stores: StoreOverview

    def app(self) -> Starlette:
        """Return the web application, to run it with an ASGI server."""
        return Starlette(
            routes=[
                Route("/events", self.events),
                Route("/view", self.view, methods=["POST"]),
                Route("/evict", self.evict, methods=["POST"]),
                Route("/handover", self.hand_over, methods=["POST"]),
                Route("/drain", self.drain, methods=["POST"]),
                *(Route(f"/{name}", response, methods=["GET"]) for name, response in _page_files()),
            ],
            middleware=[Middleware(RequestGuard, names=self._settings.names)],
            exception_handlers={HoldfastError: _engine_error, HTTPException: _http_error},
            lifespan=self._lifespan,
        )

    @contextlib.asynccontextmanager
    async def _lifespan(self, app: Starlette) -> AsyncGenerator[None]:
        settings = self._settings
        self._hub = UpdateHub(self._client, probe=settings.probe)
        self._stores = StoreOverview(self._client, settings.stores, self._hub.publish)
        self._hub.publish("hello", {"engine": settings.engine, "changes": settings.changes, "version": __version__})
        self._hub.start()
        self._stores.start(self._hub.active)
        yield

    def close(self) -> None:
        """Shut down this web application: disconnect all browsers, and stop polling the status of locks."""
        self._stores.close()
        self._hub.close()

    # The next two HTTP handlers are read-only: they help the browser display locks, and change
    # nothing on the lock server.

    async def events(self, request: Request) -> Response:
        """Stream the status of locks, and every later change, to the console's web page as server-sent events."""
        self._check(request, self._settings.closed)
        updates = self._hub.follow(request.query_params.get("page", ""))
        return StreamingResponse(updates, media_type="text/event-stream")

    async def view(self, request: Request) -> Response:
        """Handle an HTTP request in which a browser reports which locks are on its screen. The web console then
        refreshes the status of those locks every second.
        """
        self._check(request, self._settings.closed)
        body = await _read_body(request, page=str, addresses=list)
        self._hub.set_view(body["page"], [one for one in body["addresses"] if _is_lock(one)])
        return Response(status_code=204)

    # The following HTTP handlers change the state of locks, elections or stores.

    async def evict(self, request: Request) -> Response:
        """Handle an HTTP request to take a lock away from a client, or to remove a waiting
        client from the lock's queue.

        The request body names the lock, and gives the token of the client's entry in the queue. Both holders and
        waiters have such an entry.
        """
        self._check_change(request)
        body = await _read_body(request, kind=str, name=str, token=int)

        def evict_claim() -> list[str]:
            chosen = find_claims(self._client, body["kind"], body["name"], token=body["token"])
            return [claim.owner for claim in evict(self._client, chosen)]

        owners = await run_in_threadpool(evict_claim)
        if not owners:
            raise Misuse(
                "nothing to evict: the client with this fencing token no longer holds the lock or waits for it"
            )
        log.warning(
            "evicted the client %s from %s:%s (fencing token %s)", owners[0], body["kind"], body["name"], body["token"]
        )
        self._hub.refresh()
        return JSONResponse({"owner": owners[0]})

    async def hand_over(self, request: Request) -> Response:
        """Handle an HTTP request to replace an election's leader with the next candidate. The JSON
        response names the new leader.
        """
        self._check_change(request)
        election = self._client.election((await _read_body(request, name=str))["name"])
        leader = await run_in_threadpool(functools.partial(election.hand_over, timeout_s=HAND_OVER_S))
        log.warning("handed over the leadership of %s to %s", election.name, leader.owner)
        self._hub.refresh()
        return JSONResponse({"owner": leader.owner})

    async def drain(self, request: Request) -> Response:
        """Handle an HTTP request to move all data off one node of a store.

        The browser first asks for a preview, by sending ``epoch`` 0. This changes nothing. The response says what would
        move, and its ``epoch`` is the current version of the store's node list.

        The browser then confirms by sending that ``epoch`` back. This starts the move, unless the node list
        has changed in the meantime.
        """
        self._check_change(request)
        body = await _read_body(request, store=str, node=str, epoch=int)
        store, node, epoch = body["store"], body["node"], body["epoch"]
        if not epoch:
            planned = await run_in_threadpool(self._stores.plan, store, node)
            return JSONResponse({"epoch": planned.before.epoch, "plan": str(planned)})
        await run_in_threadpool(self._stores.drain, store, node, epoch)
        log.warning("draining the node %s of the store %s: its data is being moved to the other nodes", node, store)
        return JSONResponse({"epoch": epoch})

    def _check_change(self, request: Request) -> None:
        """Authorize a request that changes something, such as evicting a lock's holder.

        Raises an HTTP error if the web console is read-only, or if the request's access token is missing or wrong.
        """
        if not self._settings.changes:
            raise HTTPException(403, "this console allows no changes: start it with holdfast console --changes")
        self._check(request, True)

    def _check(self, request: Request, needs_token: bool) -> None:
        if needs_token and not has_token(request.headers, self._settings.token):
            raise HTTPException(401, "the token is missing or wrong")


def _is_lock(address: object) -> bool:
    """Return whether a value sent by the browser is a well-formed lock address (``kind:name``,
    such as ``lock:invoice``).
    """
    kind, _, name = address.partition(":") if isinstance(address, str) else ("", "", "")
    return kind not in ("", *FLEET, PART) and 0 < len(name) <= MAX_NAME_BYTES


def _page_files() -> Iterator[tuple[str, Response]]:
    """Yield the URL path and a ready-made HTTP response for each static file of the web console."""
    page = Path(__file__).parent / "page"
    for file in page.rglob("*.*"):
        name = file.relative_to(page).as_posix()
        media_type = MEDIA_TYPES[file.suffix]
        yield "" if name == "index.html" else name, Response(file.read_bytes(), media_type=media_type)


async def _read_body(request: Request, **fields: type) -> dict[str, Any]:
    """Read the body of an HTTP request as a JSON object, and return it.

    Pass the type of each expected field by keyword, as in ``_read_body(request, name=str, token=int)``. Raises an HTTP
    error unless the object has exactly those fields, with those types.
    """
    body = b""
    async for part in request.stream():
        body += part
        if len(body) > MOST_BYTES:
            raise HTTPException(413, f"the body has more than {MOST_BYTES:,} bytes")
    try:
        found: Any = json.loads(body)
        if found.keys() == fields.keys() and all(type(found[name]) is kind for name, kind in fields.items()):
            # Reject strings with a lone surrogate, which could not be sent back in a JSON reply. Encoding
            # them here raises an error.
            json.dumps(found, ensure_ascii=False).encode()
            return dict(found)
    except (ValueError, AttributeError, RecursionError):
        pass
    raise HTTPException(400, f"the body must be a JSON object with {', '.join(fields)}")


async def _engine_error(request: Request, error: Exception) -> Response:
    """Convert a holdfast exception into an HTTP response, with status 409 for `Misuse` and 503 for any other."""
    return JSONResponse({"error": str(error)}, 409 if isinstance(error, Misuse) else 503)


async def _http_error(request: Request, error: Exception) -> Response:
    """Turn the `HTTPException` ``error`` into an HTTP response, with its status code and its reason as JSON."""
    assert isinstance(error, HTTPException)
    return JSONResponse({"error": error.detail}, error.status_code)
