"""A mock on loopback of the servers that monitoring tools report to."""

import gzip
import json
import socket
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple, Self

import msgpack
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest


class Span(NamedTuple):
    trace: str
    name: str
    is_root: bool
    started_s: float
    """When it started, by the wall clock."""


class Agent:
    """Stands in for Datadog's agent, an OpenTelemetry collector and Sentry, and keeps what they are sent."""

    def __init__(self, *, records: bool = True) -> None:
        self.reports: list[tuple[str, bytes]] = []
        reports = self.reports

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
                if records:
                    is_compressed = self.headers.get("Content-Encoding") == "gzip"
                    reports.append((self.path, gzip.decompress(body) if is_compressed else body))
                answer = b"" if self.path.startswith("/v1/") else b"{}"  # OpenTelemetry expects protobuf, not JSON
                self.send_response(200)
                self.send_header("Content-Length", str(len(answer)))
                self.end_headers()
                self.wfile.write(answer)

            do_GET = do_PUT = do_POST  # noqa: N815

            def log_message(self, *_: Any) -> None:
                pass

        self._http = _Server(("127.0.0.1", 0), Handler)
        self._statsd = socket.socket(type=socket.SOCK_DGRAM)
        self._statsd.bind(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._http.server_port}"
        self.statsd_address = f"127.0.0.1:{self._statsd.getsockname()[1]}"

    def __enter__(self) -> Self:
        threading.Thread(target=self._http.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._http.shutdown()
        self._http.server_close()
        self._statsd.close()

    def spans(self) -> list[Span]:
        """Return the spans that have arrived, from whichever tool."""
        readers = {"/v0.4/traces": _datadog_spans, "/v1/traces": _opentelemetry_spans, SENTRY_PATH: _sentry_spans}
        return [span for path, body in list(self.reports) if path in readers for span in readers[path](body)]

    def errors(self) -> list[dict[str, Any]]:
        """Return the errors that were reported to Sentry."""
        envelopes = [body for path, body in list(self.reports) if path == SENTRY_PATH]
        return [error for envelope in envelopes for error in _sentry_items(envelope, "event")]


SENTRY_PATH = "/api/1/envelope/"


class _Server(ThreadingHTTPServer):
    request_queue_size = 128

    def handle_error(self, *_: Any) -> None:
        """Ignore a broken connection: tests kill programs while these report."""


def _datadog_spans(body: bytes) -> Iterator[Span]:
    for trace in msgpack.unpackb(body, strict_map_key=False):
        if any(span.get("metrics", {}).get("_sampling_priority_v1") == -1 for span in trace):
            continue  # the program has rejected this trace, so the real agent discards it too
        for span in trace:
            name = span["name"] if span["resource"] == span["name"] else f"{span['name']} {span['resource']}"
            yield Span(str(span["trace_id"]), name, not span.get("parent_id"), span["start"] / 1e9)


def _opentelemetry_spans(body: bytes) -> Iterator[Span]:
    for resource in ExportTraceServiceRequest.FromString(body).resource_spans:
        for scope in resource.scope_spans:
            for span in scope.spans:
                yield Span(span.trace_id.hex(), span.name, not span.parent_span_id, span.start_time_unix_nano / 1e9)


def _sentry_spans(envelope: bytes) -> Iterator[Span]:
    for batch in _sentry_items(envelope, "span"):
        for span in batch["items"]:
            yield Span(span["trace_id"], span["name"], not span.get("parent_span_id"), span["start_timestamp"])


def _sentry_items(envelope: bytes, kind: str) -> list[dict[str, Any]]:
    """Return the items of one kind. After its own header, an envelope has two lines for each item."""
    lines = envelope.splitlines()[1:]
    items = zip(lines[::2], lines[1::2], strict=True)
    return [json.loads(item) for header, item in items if json.loads(header)["type"] == kind]
