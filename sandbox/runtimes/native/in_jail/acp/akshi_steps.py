"""Turn the tool calls of an ACP agent into the steps that the node keeps with its task.

This runs in the jail. Needs Python 3.8. Spec: docs/spec/acp.md.
"""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path
from typing import Any

from akshi_agent import RefusedByNode, Task, _request
from akshi_parts import Json

# The node keeps far less, and cuts after its search for secrets: this cut may split one.
TEXT_CHARS_MAX = 8_000
_OF_FILES = ("read", "edit", "delete", "move")
_COLOUR = re.compile(r"\x1b\[[0-9;]{0,32}[mK]")
_FENCED = re.compile(r"```[a-z]{0,16}\n(.*)\n```", re.DOTALL)
# ACP has no field for an exit code, so each agent has its own place.
_EXIT_CODES = (
    ("rawOutput", "metadata", "exit"),
    ("rawOutput", "exit_code"),
    ("rawOutput", "exitCode"),
    ("_meta", "terminal_exit", "exit_code"),
)
_OUTPUTS = (
    ("rawOutput", "output"),
    ("rawOutput", "aggregated_output"),
    ("rawOutput", "formatted_output"),
    ("rawOutput", "error"),
    ("rawOutput",),
)


class StepReporter:
    """Tells the node of each tool call of one task when it begins, changes its title, and ends."""

    def __init__(self, task: Task) -> None:
        self._task = task
        self._calls: dict[str, Json] = {}  # the latest value of each field
        self._told: dict[str, tuple[int, Json]] = {}  # the number of each step, and its fields

    def take(self, update: Json) -> None:
        """Handle a `tool_call` or a `tool_call_update`."""
        name = _text_at(update, "toolCallId")
        number, told = self._told.get(name, (0, {}))
        if update.get("sessionUpdate") == "tool_call" and told.get("status") != "running":
            number, told, self._calls[name] = 0, {}, {}  # some models repeat their ids
        call = self._calls.setdefault(name, {})
        call.update({key: value for key, value in update.items() if value is not None})
        step = step_of(call)
        if step != told:
            with suppress(RefusedByNode):
                reply = _request("/task/step", self._task.id, {**step, "number": number})
                self._told[name] = reply["number"], step


def step_of(call: Json) -> Json:
    """Return the step for all that is known of a tool call."""
    kind, status = _text_at(call, "kind") or "other", call.get("status")
    step = {"kind": kind[:40], "title": _title(call, kind)[:TEXT_CHARS_MAX], "status": "running"}
    if status not in ("completed", "failed"):
        return step
    codes = (_at(call, *path) for path in _EXIT_CODES)
    code = next((one for one in codes if type(one) is int and abs(one) < 1 << 31), None)
    is_told = status == "failed" or kind not in _OF_FILES  # else it is the content of a file
    output = _output(call)[-TEXT_CHARS_MAX:] if is_told else ""
    return {**step, "status": status, "exit_code": code, "output": output}


def _title(call: Json, kind: str) -> str:
    """Return the command or the files of a call; else its title, with what it looks for."""
    command = _at(call, "rawInput", "command") or _at(call, "rawInput", "cmd")
    if isinstance(command, list):
        command = " ".join(map(str, command))
    if isinstance(command, str) and command and kind not in _OF_FILES:
        return command
    paths = [_text_at(one, "path") for one in _list_at(call, "locations")]
    if kind in _OF_FILES and any(paths):
        project = f"{Path.cwd()}/"
        short = (one[len(project) :] if one.startswith(project) else one for one in paths if one)
        return ", ".join(dict.fromkeys(short))
    title = _text_at(call, "title")
    wanted = _text_at(call, "rawInput", "pattern") or _text_at(call, "rawInput", "url")
    return title if wanted in title else f"{title} {wanted}".strip()


def _output(call: Json) -> str:
    texts = (_text_at(one, "content", "text") for one in _list_at(call, "content"))
    found = ("\n".join(filter(None, texts)), *(_text_at(call, *path) for path in _OUTPUTS))
    text = next(filter(None, found), "").strip("\n")
    fenced = _FENCED.fullmatch(text)
    return _COLOUR.sub("", fenced[1] if fenced else text).replace("\r\n", "\n").rstrip()


def _at(value: Any, *path: str) -> Any:
    for key in path:
        value = value.get(key) if isinstance(value, dict) else None
    return value


def _text_at(value: Any, *path: str) -> str:
    found = _at(value, *path)
    return found if isinstance(found, str) else ""


def _list_at(call: Json, key: str) -> list[Any]:
    found = call.get(key)
    return found if isinstance(found, list) else []
