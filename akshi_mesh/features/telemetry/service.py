"""Send spans to an OpenTelemetry collector, using OTLP over HTTP with JSON.

    Tracer ─▶ `take` ─▶ bounded queue ─▶ `run` ─▶ POST otel_endpoint/v1/traces

Tasks never block on export: when the queue is full, spans are counted and dropped. The
OpenTelemetry SDK would do the same, but in its own threads (ADR 0024).

Source: https://opentelemetry.io/docs/specs/otlp/
"""

import json
import socket
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping
from importlib import metadata
from itertools import islice
from typing import Any, Final, NoReturn

import structlog
import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.errors import Unreachable
from akshi_mesh.http.client import post
from akshi_mesh.process.containment import contained
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal
from sandbox.pacing.spans import Span
from sandbox.ports import SecretsPort
from sandbox.rules.endpoint import Url

SECRETS_USER: Final = "telemetry"  # for `akshi-node secrets set NAME --agent telemetry`
SPANS_MAX: Final = 4_096  # queue size; about 2 MB
# Queued spans per trace, so that a busy agent cannot fill the queue.
SPANS_OF_TRACE_MAX: Final = 512
BATCH: Final = 512  # spans in one request
SPANS_A_TURN: Final = 32  # serialized per event loop step, which takes 1 ms
GATHER_S: Final = 2.0
PAUSE_MAX_S: Final = 60.0  # maximum backoff between failed exports
ANSWER_S: Final = 10.0
LAST_S: Final = 0.3  # time to flush at shutdown
ANSWER_BYTES_MAX: Final = 65_536
# Longer attributes are omitted, because truncating could leave a partial secret that redaction
# would miss.
TEXT_CHARS_MAX: Final = 256
LATER: Final = {429, 502, 503, 504}  # retryable according to the OTLP specification
TABLES: Final[tuple[str, ...]] = ()
log = structlog.get_logger()


class SpanExporter:
    """Exports spans over OTLP. Start it with ``await nursery.start(exporter.run)``.

    Args:
        endpoint: the collector's base URL, or None to disable export.
        did: this node's DID.
        secrets: adds credentials to requests.
        cleaned: redacts secrets from a string.
    """

    def __init__(
        self, endpoint: Url | None, *, did: str, secrets: SecretsPort, cleaned: Callable[[str], str]
    ) -> None:
        self._url = endpoint and Url.parse(f"{str(endpoint).rstrip('/')}/v1/traces")
        self._secrets = secrets
        self._cleaned = cleaned
        self._waiting: deque[Span] = deque()
        self._of_trace = Counter[str]()  # queued spans per trace
        self._is_new = Signal()
        self._is_failing = False
        self._dropped = 0
        self._resource = {
            "service.name": f"akshi-{socket.gethostname()}",
            "service.instance.id": did,
            "service.version": metadata.version("akshi-mesh"),
        }

    def take(self, span: Span) -> None:
        """Queue a finished span for export, or drop it if the queue is full."""
        trace_id = span.context.trace_id
        if len(self._waiting) >= SPANS_MAX or self._of_trace[trace_id] >= SPANS_OF_TRACE_MAX:
            self._dropped += 1
            return
        self._of_trace[trace_id] += 1
        self._waiting.append(span)
        self._is_new.notify()

    def warnings(self) -> Iterator[str]:
        if self._is_failing:
            yield f"traces do not reach [telemetry] otel_endpoint; {self._dropped} spans are lost"

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Export spans until cancelled, then flush. Returns immediately without an endpoint."""
        task_status.started()
        if self._url is None:
            return
        try:
            await self._send_all(self._url)
        finally:
            with trio.move_on_after(LAST_S, shield=True), contained("telemetry.failed"):
                while self._waiting:
                    await self._send_some(self._url)

    async def _send_all(self, url: Url) -> NoReturn:
        backoff = Backoff(GATHER_S, PAUSE_MAX_S, jitter=0)
        failures = 0
        while True:
            if not self._waiting:
                self._is_new.clear()
                await self._is_new.wait()
            await trio.sleep(backoff.pause_s(failures + 1))
            failures += 1
            self._is_failing = True
            with contained("telemetry.failed", again_s=backoff.pause_s(failures + 1)):
                while self._waiting:
                    await self._send_some(url)
                self._is_failing = False
            failures = failures if self._is_failing else 0

    async def _send_some(self, url: Url) -> None:
        """Send the oldest batch of spans.

        Raises:
            Unreachable: the request timed out or failed. A non-retryable status drops the batch.
            SandboxError: the connection failed, or a credential could not be used.
        """
        spans = list(islice(self._waiting, BATCH))
        place = f"{url.host}:{url.port}"
        headers = [("Content-Type", "application/json")]
        headers += [
            (i.header, i.value) for i in self._secrets.injections(SECRETS_USER, url, "POST")
        ]
        body = await self._body(spans)
        try:
            with trio.fail_after(ANSWER_S):
                status, _ = await post(
                    url, headers, body, is_private=True, bytes_max=ANSWER_BYTES_MAX
                )
        except trio.TooSlowError:
            raise Unreachable(
                f"the trace collector at {place} did not answer in {ANSWER_S:g} s"
            ) from None
        if status in LATER:
            raise Unreachable(f"the trace collector at {place} returned HTTP status {status}")
        for span in spans:
            self._waiting.popleft()
            self._of_trace[span.context.trace_id] -= 1
        self._of_trace += Counter()  # removes the zero counts
        if not 200 <= status < 300:
            self._dropped += len(spans)
            raise Unreachable(f"the trace collector at {place} returned HTTP status {status}")

    async def _body(self, spans: list[Span]) -> bytes:
        """Serialize `spans` with secrets redacted, yielding to the event loop between batches."""
        written = []
        for start in range(0, len(spans), SPANS_A_TURN):
            some = [_written(span) for span in spans[start : start + SPANS_A_TURN]]
            written.append(self._cleaned(json.dumps(some, ensure_ascii=False)[1:-1]))
            await trio.lowlevel.checkpoint()
        resource = json.dumps({"attributes": _attributes(self._resource)})
        return (
            f'{{"resourceSpans":[{{"resource":{resource},"scopeSpans":['
            f'{{"scope":{{"name":"akshi-mesh"}},"spans":[{",".join(written)}]}}]}}]}}'
        ).encode()


def build(node: NodeContext) -> SpanExporter:
    endpoint = node.config.telemetry.otel_endpoint
    exporter = SpanExporter(endpoint, did=str(node.did), secrets=node.secrets, cleaned=node.cleaned)
    if endpoint is not None:
        node.ports.tracer.export_to(exporter.take)
    node.runs.append(exporter.run)
    node.warnings.append(exporter.warnings)
    return exporter


def _written(span: Span) -> dict[str, Any]:
    """Convert a span to its OTLP JSON representation."""
    status = {"code": 2, "message": span.error} if span.error else {}
    return {
        "traceId": span.context.trace_id,
        "spanId": span.context.span_id,
        "parentSpanId": span.parent_id,
        "name": span.name,
        "kind": span.kind,
        "startTimeUnixNano": str(span.began_ns),
        "endTimeUnixNano": str(max(span.began_ns, span.ended_ns)),
        "attributes": _attributes({f"akshi.{key}": text for key, text in span.facts.items()}),
        "status": status,
    }


def _attributes(facts: Mapping[str, str]) -> list[dict[str, Any]]:
    return [
        {"key": key, "value": {"stringValue": text}}
        for key, text in facts.items()
        if len(text) <= TEXT_CHARS_MAX
    ]
