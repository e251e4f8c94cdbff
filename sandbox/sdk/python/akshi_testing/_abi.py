"""The host functions and their faults, as the mock host's modules share them."""

import json
from enum import Enum
from typing import Any, Final

CODES = (
    "capability-denied",
    "approval-denied",
    "approval-timeout",
    "not-allowed",
    "budget-exceeded",
    "rate-limited",
    "invalid",
    "unavailable",
    "unknown",
    "cancelled",
)
Code = Enum("Code", [code.upper().replace("-", "_") for code in CODES])  # type: ignore[misc]
# Every host function, by interface. The generated Python names use `_` in place of `-`.
FUNCTIONS = {
    "inference": ("prompt",),
    "journal": ("append", "read", "search", "find"),
    "database": ("query", "execute"),
    "http-fetch": ("fetch",),
    "a2a": ("send", "wait", "cancel"),
    "mcp": ("list-tools", "call-tool"),
    "filesystem": ("list-files", "read-file", "read-piece"),
    "spend": ("balance", "quote", "charge"),
    "task": (
        *("progress", "is-cancelled", "log", "now", "random", "wait"),
        *("get", "history", "ask", "write", "start", "next", "take"),
    ),
}
# Not imported from `akshi_values`, because a project may have an older copy of that module.
FAILURE_CODES = {"BadInput": "invalid-input", "Rejected": "rejected"}


class _Silent(Enum):
    SILENT = "SILENT"


SILENT: Final = _Silent.SILENT  # stands for an agent or a person who never answers


class Err(Exception):
    """A replacement for componentize-py's `Err` exception. `value` is the error payload."""

    def __init__(self, value: Any) -> None:
        super().__init__(value)
        self.value = value


class Refusal(Exception):
    """Raise this in a handler to give the agent a fault with this code."""

    def __init__(self, code: str, why: str = "") -> None:
        super().__init__(code, why)
        self.code = Code[code.upper().replace("-", "_")]
        self.why = why


class Failed(Exception):
    """The agent failed; the message is what the task's sender would get.

    Attributes:
        code: "invalid-input" if the agent refused its input, "rejected" if it raised `Rejected`,
            "nondeterministic" if it ran differently after a decision, "cancelled" after a cleanup,
            "unknown" if the cleanup or a step was cut off, and otherwise "guest-error".
    """

    code = "guest-error"


def url_of(request: object) -> str:
    try:
        return str(json.loads(str(request))["url"])
    except ValueError, LookupError, TypeError:
        return ""  # a malformed request goes to the test's handler


def message_of(text: str, *, is_user: bool = True) -> dict[str, Any]:
    role = "ROLE_USER" if is_user else "ROLE_AGENT"
    return {"messageId": "m-1", "role": role, "parts": [{"text": text}]}


def text_of(parts: list[dict[str, Any]]) -> str:
    return "\n".join(part["text"] for part in parts if "text" in part)


def response_of(**body: str) -> str:
    """Return a successful HTTP response with `body` or `body_base64`."""
    return json.dumps({"status": 200, "headers": {}, "url": "", **body})
