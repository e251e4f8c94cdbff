"""Configure structured logging to stderr. The events are listed in docs/reference/events.md.

`log_format` selects text or JSON lines. Both escape text that comes from agents and peers.
"""

import sys
import time
from collections import OrderedDict
from collections.abc import Callable, MutableMapping
from functools import partial
from typing import Any, Final

import structlog

from akshi_mesh.config.model import LogLevel, TelemetryConfig
from akshi_mesh.presentation.escape import MARK, escape_text, lines_for
from akshi_mesh.process.queued_stream import QueuedStream
from sandbox.formats.plain_text import truncate
from sandbox.pacing.rate import LineLimit

_LEVELS: dict[LogLevel, int] = {"trace": 0, "debug": 10, "info": 20, "warn": 30, "error": 40}
EXCEPTION_CHARS_MAX = 16_384
SEARCHED_CHARS_MAX = 65_536  # redaction limit per value; the excess is never logged
VALUE_CHARS_MAX = 2_048  # per value, so that untrusted text cannot fill the disk
LINES_AT_ONCE: Final = 500  # burst size per event and agent or peer
LINES_PER_S: Final = 20.0
SOURCES_MAX: Final = 1_024  # above this, the oldest source's rate limiter is evicted
_ABOUT: Final = ("agent", "source")  # the fields that identify the source if there is no DID


def configure_logs(telemetry: TelemetryConfig, stream: QueuedStream | None = None) -> None:
    """Set up structlog for this process. Call it once, before the node starts."""
    file: Any = stream or sys.stderr
    as_json = telemetry.log_format == "json"
    renderer: Any = (
        structlog.processors.JSONRenderer() if as_json else partial(_line, stream=stream)
    )
    processors: list[Any] = [
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=as_json),
        structlog.processors.format_exc_info,
        _without_secrets,
        _escape_values,
        renderer,
    ]
    structlog.configure(
        processors=[_SourceRateLimiter(), *processors],
        wrapper_class=structlog.make_filtering_bound_logger(_LEVELS[telemetry.log_level]),
        logger_factory=structlog.WriteLoggerFactory(file=file),
        cache_logger_on_first_use=True,
    )

    def dropped(lines: int) -> str:
        event: Any = {"event": "log.dropped", "lines": lines}
        for processor in processors:
            event = processor(None, "warning", event)
        return f"{event}\n"

    if isinstance(file, QueuedStream):
        file.describe_dropped = dropped


_redactors: list[Callable[[str], str]] = []  # empty until the secrets are decrypted


def search_logs(cleaned: Callable[[str], str]) -> None:
    """Register `cleaned` as a function that redacts secrets from all future log lines."""
    _redactors.append(cleaned)


def redact(text: str) -> str:
    """Return `text` with the node's secrets removed."""
    for cleaned in _redactors:
        text = cleaned(text)
    return text


def _without_secrets(_logger: Any, _method: str, event: MutableMapping[str, Any]) -> Any:
    """Redact secrets before values are truncated, because a partial secret would not match."""
    for key, value in event.items():
        if not isinstance(value, int | float | bytes | None):
            start = -SEARCHED_CHARS_MAX if key == "exception" else 0
            event[key] = redact(str(value)[start:][:SEARCHED_CHARS_MAX])
    return event


def dropped_lines() -> int:
    """Return the number of lines that could not be written to stderr."""
    return sys.stderr.dropped if isinstance(sys.stderr, QueuedStream) else 0


class _SourceRateLimiter:
    """Rate-limits log lines per source, and reports the number dropped in the next line.

    A source is an event name combined with one agent or peer, so neither can fill the disk or keep
    the node busy with logging.
    """

    def __init__(self) -> None:
        self._sources: OrderedDict[tuple[object, ...], LineLimit] = OrderedDict()

    def __call__(self, _logger: Any, _method: str, event: MutableMapping[str, Any]) -> Any:
        # If there is a DID, ignore the other fields. A peer could vary them to evade the limit.
        about = (event["did"],) if "did" in event else map(event.get, _ABOUT)
        name = (event["event"], *about)
        now_s = time.monotonic()
        lines = self._sources.get(name)
        if lines is None:
            lines = LineLimit(burst=LINES_AT_ONCE, per_s=LINES_PER_S, now_s=now_s)
            self._sources[name] = lines
            if len(self._sources) > SOURCES_MAX:
                self._sources.popitem(last=False)
        left_out = lines.take(now_s)
        if left_out is None:
            raise structlog.DropEvent
        if left_out:
            event["left_out"] = event.get("left_out", 0) + left_out
        return event


def _escape_values(_logger: Any, _method: str, event: MutableMapping[str, Any]) -> Any:
    """Truncate every value, and escape control characters."""
    for key, value in event.items():
        if isinstance(value, bytes):
            event[key] = value[: VALUE_CHARS_MAX // 2].hex()
        elif isinstance(value, str):
            if key == "exception":  # a traceback is trusted, and its end matters most
                event[key] = escape_text(value[-EXCEPTION_CHARS_MAX:], lines=True)
            else:
                event[key] = escape_text(truncate(value, VALUE_CHARS_MAX))
    return event


def _line(
    _logger: Any, _method: str, event: MutableMapping[str, Any], *, stream: Any = None
) -> str:
    """Render an event as text: ``2026-11-22T04:31:07 info link.up peer=did:key:…``."""
    at = str(event.pop("timestamp"))[:19]
    level = event.pop("level")
    name = event.pop("event")
    trace = event.pop("exception", "").splitlines()
    facts = "".join(f" {key}={_shown(value)}" for key, value in event.items())
    lines = [f"{at} {level:<5} {name}{facts}", *(MARK + line for line in trace)]
    return "\n".join(piece for line in lines for piece in lines_for(stream or sys.stderr, line))


def _shown(value: Any) -> str:
    text = str(value)
    return repr(text) if not text or any(map(str.isspace, text)) else text
