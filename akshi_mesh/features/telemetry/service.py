"""Send spans to a collector of OpenTelemetry, as OTLP over HTTP with JSON.

    Tracer ─▶ `take` ─▶ queue, bounded ─▶ `run` ─▶ POST otel_endpoint/v1/traces

Whoever works on a task never waits here: spans that find no room are counted and dropped. The SDK
of OpenTelemetry would do the same in threads of its own (ADR 0024).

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
SPANS_MAX: Final = 4_096  # that wait; 2 MB
# Waiting spans of one trace, so that a busy agent cannot fill the queue.
SPANS_OF_TRACE_MAX: Final = 512
BATCH: Final = 512  # spans in one request
SPANS_A_TURN: Final = 32  # written in one turn of the loop; 1 ms
GATHER_S: Final = 2.0
PAUSE_MAX_S: Final = 60.0  # between two attempts that fail
ANSWER_S: Final = 10.0
LAST_S: Final = 0.3  # for the rest when the node ends
ANSWER_BYTES_MAX: Final = 65_536
# Longer texts are left out: if they were cut, the search would not find half a secret.
TEXT_CHARS_MAX: Final = 256
LATER: Final = {429, 502, 503, 504}  # with these, the specification wants another attempt
TABLES: Final[tuple[str, ...]] = ()
log = structlog.get_logger()


class SpanExporter:
    """Sends spans; start it with ``await nursery.start(exporter.run)``.

    Args:
        endpoint: the base address of the collector, or None to send nothing.
        did: of this node.
        secrets: adds credentials to requests.
        cleaned: removes secrets from a text.
    """

    def __init__(
        self, endpoint: Url | None, *, did: str, secrets: SecretsPort, cleaned: Callable[[str], str]
    ) -> None:
        self._url = endpoint and Url.parse(f"{str(endpoint).rstrip('/')}/v1/traces")
        self._secrets = secrets
        self._cleaned = cleaned
        self._waiting: deque[Span] = deque()
        self._of_trace = Counter[str]()  # the waiting spans
        self._is_new = Signal()
        self._is_failing = False
        self._dropped = 0
        self._resource = {
            "service.name": f"akshi-{socket.gethostname()}",
            "service.instance.id": did,
            "service.version": metadata.version("akshi-mesh"),
        }

    def take(self, span: Span) -> None:
        """Keep a span that has ended until it is sent."""
        trace_id = span.context.trace_id
        if len(self._waiting) >= SPANS_MAX or self._of_trace[trace_id] >= SPANS_OF_TRACE_MAX:
            self._dropped += 1
            return
        self._of_trace[trace_id] += 1
        self._waiting.append(span)
        self._is_new.notify()

    def warnings(self) -> Iterator[str]:
        """Yield a line for `akshi-node status` while the collector takes nothing."""
        if self._is_failing:
            yield f"traces do not reach [telemetry] otel_endpoint; {self._dropped} spans are lost"

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Send spans until cancelled, then the rest. Return at once if nobody wants any."""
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
        """Send the oldest spans.

        Raises:
            Unreachable: the collector does not answer, or refuses them; then they are dropped.
            SandboxError: there is no connection, or a credential cannot be used.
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
            raise Unreachable(f"{place} did not answer in {ANSWER_S:g} s") from None
        if status in LATER:
            raise Unreachable(f"{place} answered {status}")
        for span in spans:
            self._waiting.popleft()
            self._of_trace[span.context.trace_id] -= 1
        self._of_trace += Counter()  # forgets those that are zero
        if not 200 <= status < 300:
            self._dropped += len(spans)
            raise Unreachable(f"{place} answered {status}")

    async def _body(self, spans: list[Span]) -> bytes:
        """Return the request for `spans` without secrets. Others have turns of the loop."""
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
    """Construct the service of a running node."""
    endpoint = node.config.telemetry.otel_endpoint
    exporter = SpanExporter(endpoint, did=str(node.did), secrets=node.secrets, cleaned=node.cleaned)
    if endpoint is not None:
        node.ports.tracer.export_to(exporter.take)
    node.runs.append(exporter.run)
    node.warnings.append(exporter.warnings)
    return exporter


def _written(span: Span) -> dict[str, Any]:
    """Return the span as OTLP writes it in JSON."""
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
