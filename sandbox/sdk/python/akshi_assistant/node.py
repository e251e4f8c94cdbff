"""An assistant's calls to its node, and what it reports to the task's sender while it works.

The calls are specified in docs/spec/agent-abi.md.
"""

import json
from typing import Any

import akshi
from akshi_values import Fault

_NODE = "http://assistant.akshi.internal"
_NOTICE_CHARS_MAX = 4_000  # the node's limit on a progress message
_TITLE_CHARS_MAX = 1_000  # the node's limit on a step's title


def call_node(function: str, body: str | None = None) -> Any:
    """Call one of the node's functions for assistants, and return its result. Raises `Fault`."""
    method = "GET" if body is None else "POST"
    return json.loads(akshi._fetch(f"{_NODE}/{function}", method=method, body=body).text)


def ask_node(function: str, body: str | None = None, *, purpose: str = "") -> Any:
    """Like `call_node`, but return None if the node or a mock host refuses the call.

    A failure is logged as "could not `purpose`", unless `purpose` is empty.

    Raises:
        Fault: The task was canceled.
    """
    try:
        return call_node(function, body)
    except ValueError:
        return None
    except Fault as refusal:
        if refusal.code == "cancelled":
            raise
        if purpose:
            akshi.task.log("warning", f"could not {purpose}: {refusal.why}")
        return None


def typed_value(kind: Any, value: Any) -> Any:
    """Convert a model's JSON to the type `kind`, alike in each run of the task. Raises Mismatch."""
    from akshi._first_read import _as_first_read
    from akshi_schema.convert import INPUT, model_shape

    shape = model_shape(kind)
    return _as_first_read(shape.read(value, INPUT), shape.classes, json.dumps(value))


class Reporter:
    """Tells the task's sender about tool calls, and about what the model does not get to see."""

    def __init__(self, *, has_steps: bool) -> None:
        self._has_steps = has_steps
        self._told: set[str] = set()

    def step(self, title: str, status: str, *, number: int = 0, kind: str = "tool") -> int:
        """Add a step to the task, or update the step `number`. Return its number, or 0."""
        if not self._has_steps:
            return 0
        title = " ".join(title.split())[:_TITLE_CHARS_MAX]
        step = {"number": number, "kind": kind, "title": title, "status": status}
        return int(ask_node("record-step", json.dumps(step)) or 0)

    def tell(self, *notices: str) -> None:
        """Send the notices that this run has not sent yet, as one progress message."""
        new = [notice for notice in dict.fromkeys(notices) if notice and notice not in self._told]
        if not new:
            return
        self._told.update(new)
        try:
            akshi.task.progress(" ".join(" ".join(new).split())[:_NOTICE_CHARS_MAX])
        except Fault as refusal:
            if refusal.code == "cancelled":
                raise
        # The next progress message replaces this one, but a step stays.
        for notice in new:
            self.step(notice, "completed", kind="notice")
