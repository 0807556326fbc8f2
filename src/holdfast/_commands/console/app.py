"""The console's HTTP endpoints: the page, its updates, and requests to evict, hand over and drain."""

import contextlib
import json
import secrets
from collections.abc import AsyncGenerator, Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import JSONResponse, Response, StreamingResponse
from starlette.routing import Route

from ..._version import __version__
from ...errors import HoldfastError
from ...model import MAX_NAME_BYTES
from ...sync import Client
from ..status.listing import LOCK_KINDS
from .action_runner import Action, ActionRunner
from .actions import prepare_drain, prepare_eviction, prepare_hand_over
from .collector import FLEET, PART
from .guard import RequestGuard, has_token
from .stores import StoreOverview
from .updates import UpdateHub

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
    - ``token``: the access token, by default a random one. A browser must send it to see or change anything.
    - ``changes``: if true, users may evict holders, hand over elections and drain nodes.
    - ``names``: the host names that are allowed in the console's URL, besides localhost and IP addresses.
    - ``stores``: the names of the key-value stores that the page shows.
    - ``probe``: if true, the console acquires a test lock each second, to measure how long that takes.
    """

    engine: str
    token: str = field(default_factory=lambda: secrets.token_hex(16), repr=False)
    changes: bool = False
    names: Collection[str] = ()
    stores: Sequence[str] = ()
    probe: bool = False


class Console:
    """The web application that shows the status of locks in a browser."""

    def __init__(self, client: Client, settings: ConsoleSettings) -> None:
        self._client = client
        self._settings = settings
        self._hub: UpdateHub
        self._stores: StoreOverview
        self._actions: ActionRunner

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
        hello = {"engine": settings.engine, "changes": settings.changes, "version": __version__, "kinds": LOCK_KINDS}
        self._hub.publish("hello", hello)
        self._actions = ActionRunner(self._hub.publish, on_end=self._hub.refresh)
        self._hub.start()
        self._stores.start(self._hub.active)
        yield

    def close(self) -> None:
        """Disconnect all pages, and stop polling."""
        self._actions.close()
        self._stores.close()
        self._hub.close()

    async def events(self, request: Request) -> Response:
        """Stream the status and every later change as server-sent events."""
        self._check_token(request)
        updates = self._hub.follow(request.query_params.get("page", ""))
        return StreamingResponse(updates, media_type="text/event-stream")

    async def view(self, request: Request) -> Response:
        """Note which locks are on a page's screen, so that they are read every second."""
        self._check_token(request)
        body = await _read_body(request, page=str, addresses=list)
        self._hub.set_view(body["page"], [address for address in body["addresses"] if _is_lock(address)])
        return Response(status_code=204)

    async def evict(self, request: Request) -> Response:
        """Start to evict a holder or waiter."""
        self._check_change(request)
        body = await _read_body(request, kind=str, name=str, token=int, id=str, admitted=bool)
        key = f"evict {body['kind']}:{body['name']} {body['token']}"
        return await self._start(key, partial(prepare_eviction, self._client, **body))

    async def hand_over(self, request: Request) -> Response:
        """Start to hand an election over to its next candidate."""
        self._check_change(request)
        body = await _read_body(request, name=str, leader_id=str)
        return await self._start(f"hand over {body['name']}", partial(prepare_hand_over, self._client, **body))

    async def drain(self, request: Request) -> Response:
        """Move all data off a node of a store.

        With ``epoch`` 0, only answer what would move, and the store map's epoch. Sending that epoch back starts the
        move, unless the map has changed meanwhile.
        """
        self._check_change(request)
        body = await _read_body(request, store=str, node=str, epoch=int)
        if not body["epoch"]:
            planned = await run_in_threadpool(self._stores.plan, body["store"], body["node"])
            return JSONResponse({"epoch": planned.before.epoch, "plan": str(planned)})
        return await self._start(f"drain {body['store']}", partial(prepare_drain, self._stores, **body))

    async def _start(self, key: str, prepare: Callable[[], Action]) -> Response:
        """Answer with the id under which the updates report the action. The page knows the form of each ``key``."""
        return JSONResponse({"id": await run_in_threadpool(self._actions.start, key, prepare)}, 202)

    def _check_change(self, request: Request) -> None:
        """Raise an HTTP error if the console is read-only, or the access token is missing or wrong."""
        if not self._settings.changes:
            raise HTTPException(403, "this console allows no changes: start it with holdfast console --changes")
        self._check_token(request)

    def _check_token(self, request: Request) -> None:
        if not has_token(request.headers, self._settings.token):
            raise HTTPException(
                401,
                "the access token is missing or wrong; it follows #token= in the address that the console printed, "
                "or is the value of HOLDFAST_CONSOLE_TOKEN",
            )


def _is_lock(address: object) -> bool:
    """Return whether a value from the browser has the form ``kind:name``."""
    kind, _, name = address.partition(":") if isinstance(address, str) else ("", "", "")
    return kind not in ("", *FLEET, PART) and 0 < len(name) <= MAX_NAME_BYTES


def _page_files() -> Iterator[tuple[str, Response]]:
    """Yield the URL path and the response for each static file."""
    page = Path(__file__).parent / "page"
    for file in page.rglob("*.*"):
        name = file.relative_to(page).as_posix()
        media_type = MEDIA_TYPES[file.suffix]
        yield "" if name == "index.html" else name, Response(file.read_bytes(), media_type=media_type)


async def _read_body(request: Request, **fields: type) -> dict[str, Any]:
    """Return the request's JSON object. Raises an HTTP error unless it has exactly the given fields and types."""
    body = b""
    async for part in request.stream():
        body += part
        if len(body) > MOST_BYTES:
            raise HTTPException(413, f"the body has more than {MOST_BYTES:,} bytes")
    try:
        found: Any = json.loads(body)
        if found.keys() == fields.keys() and all(type(found[name]) is kind for name, kind in fields.items()):
            # This raises for a lone surrogate, which could not be sent back in a reply.
            json.dumps(found, ensure_ascii=False).encode()
            return dict(found)
    except ValueError, AttributeError, RecursionError:
        pass
    raise HTTPException(400, f"the body must be a JSON object with {', '.join(fields)}")


async def _engine_error(request: Request, error: Exception) -> Response:
    """Answer with a refusal. A request only prepares its action, so nothing has been changed."""
    return JSONResponse({"error": str(error)}, 409)


async def _http_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    return JSONResponse({"error": error.detail}, error.status_code)
