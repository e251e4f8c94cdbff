"""The table of host functions that a guest calls as an `http-fetch.fetch` of a reserved URL.

Adding such a function does not change the WIT's imports (ADR 0028). To add one, list its class in
`ROUTES`, and its path in docs/spec/agent-abi.md.
"""

from collections.abc import Sequence
from typing import Any, Final

from sandbox.assistant.calls import (
    date,
    delegation,
    grants,
    history,
    memory,
    notes,
    offers,
    recall,
    schedule_changes,
    schedules,
    skills,
)
from sandbox.assistant.calls.base import ORIGIN as ASSISTANT
from sandbox.capabilities import FUNCTIONS, blobs, http_bodies, on_cancel, reader
from sandbox.capabilities.base import HostCall
from sandbox.capabilities.http_fetch import SAFE_METHODS
from sandbox.errors import MalformedInput
from sandbox.formats.stored_body import READ_URL, WRITE_URL

# By URL prefix. The longest matching prefix wins.
ROUTES: Final[dict[bytes, type[HostCall]]] = {
    blobs.ORIGIN: blobs.UseBlob,
    READ_URL.encode(): http_bodies.ReadBody,
    WRITE_URL.encode(): http_bodies.WriteBody,
    on_cancel.ORIGIN: on_cancel.OnCancel,
    reader.ORIGIN: reader.ReadPartText,
    reader.ORIGIN + b"file": reader.ReadFileText,
    ASSISTANT + b"date": date.ReadDate,
    ASSISTANT + b"message-times": date.ReadMessageTimes,
    ASSISTANT + b"grants": grants.ReadGrants,
    ASSISTANT + b"skill": skills.ReadSkill,
    ASSISTANT + b"delegated-conversation": delegation.LocateConversation,
    ASSISTANT + b"load-tool-history": history.LoadToolHistory,
    ASSISTANT + b"save-tool-history": history.SaveToolHistory,
    ASSISTANT + b"load-conversation": history.LoadConversation,
    ASSISTANT + b"hold-earlier-file": history.HoldEarlierFile,
    ASSISTANT + b"save-notes": history.SaveNotes,
    ASSISTANT + b"record-step": history.RecordToolStep,
    ASSISTANT + b"recall": memory.RecallFacts,
    ASSISTANT + b"ordinary-facts": memory.ReadOrdinaryFacts,
    ASSISTANT + b"remember": memory.RememberFact,
    ASSISTANT + b"remember-privately": memory.RememberPrivately,
    ASSISTANT + b"forget": memory.ForgetFact,
    ASSISTANT + b"would-ask": offers.CheckLabel,
    ASSISTANT + b"offers": offers.RequestOffers,
    ASSISTANT + b"search-memory": recall.SearchMemory,
    ASSISTANT + b"append-note": notes.AppendNote,
    ASSISTANT + b"edit-note": notes.EditNote,
    ASSISTANT + b"keep-file": notes.KeepFile,
    ASSISTANT + b"add-reminder": schedules.AddReminder,
    ASSISTANT + b"add-run": schedules.AddRun,
    ASSISTANT + b"add-watcher": schedules.AddWatcher,
    ASSISTANT + b"list-schedules": schedules.ListSchedules,
    ASSISTANT + b"cancel-schedule": schedules.CancelSchedule,
    ASSISTANT + b"show-schedules": schedule_changes.ShowSchedules,
    ASSISTANT + b"cancel-match": schedule_changes.CancelMatch,
    ASSISTANT + b"move-match": schedule_changes.MoveMatch,
    ASSISTANT + b"pause-watcher": schedule_changes.PauseWatcher,
    ASSISTANT + b"set-time-zone": schedule_changes.SetTimeZone,
}
# The functions that need a capability, and so appear by name in approvals and the dashboard.
GUARDED_FUNCTIONS: Final = {
    call.name: call for call in ROUTES.values() if call.capability and call.name not in FUNCTIONS
}
# A tool may fetch a URL that a model or a web page chose, so a GET must change nothing. These
# functions only read, or check the method themselves. All others refuse GET, including new ones.
_ACCEPTING_GET: Final = {
    blobs.UseBlob,
    http_bodies.ReadBody,
    date.ReadDate,
    grants.ReadGrants,
    history.LoadToolHistory,
    history.LoadConversation,
    memory.RecallFacts,
    schedules.ListSchedules,
}
_REFUSING_GET: Final = frozenset(ROUTES.values()) - _ACCEPTING_GET
_PREFIXES: Final = tuple(sorted(ROUTES, key=len, reverse=True))
# Canonical CBOR sorts keys by length, so a request starts with the map's header (one byte), the key
# `url`, and the header of a string of 24 to 255 bytes (0x78 and the length).
_URL_KEY: Final = b"\x63url\x78"
_URL_OFFSET: Final = 1 + len(_URL_KEY) + 1


def function_at(request: Any) -> type[HostCall] | None:
    """Return the function at the URL of a CBOR-encoded HTTP request, without parsing it."""
    has_url = isinstance(request, bytes) and request.startswith(_URL_KEY, 1)
    if not (has_url and request.startswith(_PREFIXES, _URL_OFFSET)):
        return None
    return next(ROUTES[prefix] for prefix in _PREFIXES if request.startswith(prefix, _URL_OFFSET))


def check_method(function: type[HostCall], arguments: Sequence[Any]) -> None:
    """Raise `MalformedInput` if the parsed `arguments` use GET on a function that needs POST."""
    if function in _REFUSING_GET:
        method = arguments[0].get("method", "GET")
        if method in SAFE_METHODS:
            raise MalformedInput(f"this URL belongs to the node, and expects POST, not {method}")
