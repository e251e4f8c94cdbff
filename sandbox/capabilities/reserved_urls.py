"""The host functions that a guest calls as an `http-fetch.fetch` of a reserved URL.

Adding such a function does not change the WIT's imports (ADR 0028). To add one, list its class here
or in `sandbox/assistant/calls/routes.py`, and its path in docs/spec/agent-abi.md.
"""

from collections.abc import Sequence
from typing import Any, Final

from sandbox.capabilities import (
    blobs,
    cleanup,
    decisions,
    durable_steps,
    entries,
    events,
    generated_defaults,
    http_bodies,
    local_zone,
    named_journals,
    on_cancel,
    reader,
    records,
    result_order,
)
from sandbox.capabilities.base import HostCall
from sandbox.capabilities.http_fetch import SAFE_METHODS
from sandbox.errors import MalformedInput
from sandbox.formats.stored_body import READ_URL, WRITE_URL

ASSISTANT: Final = b"http://assistant.akshi.internal/"
# Canonical CBOR sorts keys by length, so a request starts with the map's header (one byte), the key
# `url`, and the header of a string of 24 to 255 bytes (0x78 and the length).
_URL_KEY: Final = b"\x63url\x78"
_URL_OFFSET: Final = 1 + len(_URL_KEY) + 1


class Routes:
    """Host functions by URL prefix. The longest matching prefix wins.

    A tool may fetch a URL that a model or a web page chose, so a GET must change nothing. The
    functions in `accepting_get` only read, or check the method themselves. All others refuse GET.
    """

    def __init__(self, functions: dict[bytes, type[HostCall]], accepting_get: set[type]) -> None:
        self.functions = functions
        self.accepting_get = accepting_get
        self.prefixes = tuple(sorted(functions, key=len, reverse=True))
        self._refusing_get = frozenset(functions.values()) - accepting_get

    def function_at(self, request: Any) -> type[HostCall] | None:
        """Return the function at the URL of a CBOR-encoded HTTP request, without parsing it."""
        if not url_starts_with(request, self.prefixes):
            return None
        matches = (prefix for prefix in self.prefixes if request.startswith(prefix, _URL_OFFSET))
        return self.functions[next(matches)]

    def check_method(self, function: type[HostCall], arguments: Sequence[Any]) -> None:
        """Raise `MalformedInput` if the parsed `arguments` use GET where POST is needed."""
        method = arguments[0].get("method", "GET") if function in self._refusing_get else None
        if method in SAFE_METHODS:
            raise MalformedInput(f"this URL belongs to the node, and expects POST, not {method}")


def url_starts_with(request: Any, prefixes: tuple[bytes, ...]) -> bool:
    has_url = isinstance(request, bytes) and request.startswith(_URL_KEY, 1)
    return has_url and request.startswith(prefixes, _URL_OFFSET)


_FUNCTIONS: Final[dict[bytes, type[HostCall]]] = {
    blobs.ORIGIN: blobs.UseBlob,
    READ_URL.encode(): http_bodies.ReadBody,
    WRITE_URL.encode(): http_bodies.WriteBody,
    **named_journals.FUNCTIONS,
    **records.FUNCTIONS,
    cleanup.URL: cleanup.CleanUp,
    **events.FUNCTIONS,
    decisions.URL: decisions.Decide,
    durable_steps.BEGIN_URL: durable_steps.BeginStep,
    durable_steps.END_URL: durable_steps.EndStep,
    result_order.SAVE_URL: result_order.SaveOrder,
    result_order.READ_URL: result_order.ReadOrder,
    durable_steps.FORGET_URL: durable_steps.ForgetTries,
    entries.URL: entries.ReadBatch,
    generated_defaults.URL: generated_defaults.KeepDefaults,
    local_zone.URL: local_zone.ReadLocalZone,
    on_cancel.ORIGIN: on_cancel.OnCancel,
    reader.ORIGIN: reader.ReadPartText,
    reader.ORIGIN + b"file": reader.ReadFileText,
}
CORE_ROUTES: Final = Routes(_FUNCTIONS, accepting_get={blobs.UseBlob, http_bodies.ReadBody})
