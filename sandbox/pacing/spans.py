"""Lightweight OpenTelemetry spans, which show where a task spends its time.

    client ─▶ send ─▶ receive ─┬▶ queue
                               └▶ run ─▶ host call ─▶ send ─▶ receive … on another node

`CURRENT` is the active span, and new spans become its children. IDs propagate between nodes and
programs as a W3C `traceparent`.

Source: https://www.w3.org/TR/trace-context/
"""

import re
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, Self

_TRACEPARENT: Final = re.compile(r"00-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})")
_SAMPLED: Final = 1
_NO_SPAN: Final = nullcontext()


@dataclass(frozen=True, slots=True)
class SpanContext:
    """The IDs and flags of a local or remote span. Unsampled traces are not recorded."""

    trace_id: str
    span_id: str
    flags: int = _SAMPLED

    @classmethod
    def read(cls, traceparent: object) -> Self | None:
        """Return the context in a `traceparent` of version 00, or None if it is not valid."""
        found = _TRACEPARENT.fullmatch(traceparent) if isinstance(traceparent, str) else None
        if found is None or not int(found[1], 16) or not int(found[2], 16):
            return None
        return cls(found[1], found[2], int(found[3], 16))

    @property
    def is_sampled(self) -> bool:
        return bool(self.flags & _SAMPLED)

    def __str__(self) -> str:
        return f"00-{self.trace_id}-{self.span_id}-{self.flags:02x}"


CURRENT: Final = ContextVar[SpanContext | None]("span", default=None)


class SpanKind(IntEnum):
    """Span kinds, numbered as in OTLP."""

    INTERNAL = 1
    CLIENT = 3
    PRODUCER = 4
    CONSUMER = 5


@dataclass(slots=True)
class Span:
    """A timed operation in a trace."""

    name: str
    kind: SpanKind
    context: SpanContext
    parent_id: str  # empty for the root
    began_ns: int
    facts: dict[str, str]
    error: str = ""  # an error code
    is_kept: bool = True  # set this to False to discard the span
    ended_ns: int = field(default=0, init=False)


class Tracer:
    """Creates tracing spans, and passes finished ones to the callback `ended`.

    Without a callback, trace IDs are propagated but no spans are recorded.
    """

    def __init__(self, ended: Callable[[Span], None] | None = None) -> None:
        self._ended = ended
        self.is_on = ended is not None

    def export_to(self, ended: Callable[[Span], None]) -> None:
        """Record spans from now on, and call `ended` with each."""
        self._ended = ended
        self.is_on = True

    def span(
        self,
        name: str,
        kind: SpanKind = SpanKind.INTERNAL,
        *,
        began_ns: int | None = None,
        identity: bytes = b"",
        **facts: str,
    ) -> AbstractContextManager[Span | None]:
        """Record the block as a child of the current span. Yields None if not tracing.

        `facts` become span attributes. They may contain anything, since secrets are redacted later.
        With a unique `identity` of 24 bytes or more, the span has the same IDs each time.
        """
        parent = CURRENT.get()
        if self._ended is None or not (parent is None or parent.is_sampled):
            return _NO_SPAN
        identity = identity or secrets.token_bytes(24)
        trace_id = identity[8:24].hex() if parent is None else parent.trace_id
        span = Span(
            name,
            kind,
            SpanContext(trace_id, identity[:8].hex()),
            "" if parent is None else parent.span_id,
            time.time_ns() if began_ns is None else began_ns,
            facts,
        )
        return _recorded(span, self._ended)


@contextmanager
def _recorded(span: Span, ended: Callable[[Span], None]) -> Iterator[Span]:
    token = CURRENT.set(span.context)
    try:
        yield span
    except BaseException as failure:
        span.error = span.error or type(failure).__name__
        raise
    finally:
        CURRENT.reset(token)
        span.ended_ns = time.time_ns()
        if span.is_kept:
            ended(span)


def current_traceparent() -> str:
    """Return the current span's `traceparent`, or ""."""
    return str(CURRENT.get() or "")


def continuing(traceparent: object) -> AbstractContextManager[None]:
    """Continue the trace in `traceparent` during the block. An invalid value is ignored."""
    context = SpanContext.read(traceparent) if traceparent else None
    return _NO_SPAN if context is None else _within(context)


@contextmanager
def _within(context: SpanContext) -> Iterator[None]:
    token = CURRENT.set(context)
    try:
        yield
    finally:
        CURRENT.reset(token)


OFF: Final = Tracer()
