"""Report an ACP agent's tool calls to the node as task steps.

This runs in the jail; see `akshi_acp.py`. Spec: docs/spec/acp.md.
"""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path
from typing import Any

from akshi_agent import RefusedByNode, Task, _request
from akshi_parts import Json

# Truncating here could split a secret and hide it from redaction. So this limit is far above the
# node's, which is applied after redaction.
TEXT_CHARS_MAX = 8_000
_FILE_KINDS = ("read", "edit", "delete", "move")
_COLOUR = re.compile(r"\x1b\[[0-9;]{0,32}[mK]")
_FENCED = re.compile(r"```[a-z]{0,16}\n(.*)\n```", re.DOTALL)
# ACP has no field for exit codes, so each agent reports them differently.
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
    ("_meta", "terminal_output", "data"),
    ("rawOutput",),
)


class StepReporter:
    """Notifies the node when one of a task's tool calls starts, changes its title or ends."""

    def __init__(self, task: Task) -> None:
        self._task = task
        self._calls: dict[str, Json] = {}  # the latest value of each field
        self._reported: dict[str, tuple[int, Json]] = {}  # the step number and last reported fields

    def take(self, update: Json) -> None:
        """Process a coding agent's `tool_call` or `tool_call_update` notification."""
        name = _text_at(update, "toolCallId")
        number, reported = self._reported.get(name, (0, {}))
        if update.get("sessionUpdate") == "tool_call" and reported.get("status") != "running":
            number = 0  # some models reuse tool call ids
            reported = {}
            self._calls[name] = {}
        call = self._calls.setdefault(name, {})
        # Claude sends a command's output and its exit code in the `_meta` of different updates.
        metas = [meta for meta in (call.get("_meta"), update.get("_meta")) if type(meta) is dict]
        output = "".join(_text_at(meta, "terminal_output", "data") for meta in metas)
        call.update({key: value for key, value in update.items() if value is not None})
        call["_meta"] = {key: value for meta in metas for key, value in meta.items()}
        call["_meta"]["terminal_output"] = {"data": output[-TEXT_CHARS_MAX:]}
        step = step_of(call)
        if step != reported:
            with suppress(RefusedByNode):
                reply = _request("/task/step", self._task.id, {**step, "number": number})
                self._reported[name] = reply["number"], step


def step_of(call: Json) -> Json:
    """Convert the accumulated fields of an ACP tool call to a progress step for the node."""
    kind = _text_at(call, "kind") or "other"
    status = call.get("status")
    step = {"kind": kind[:40], "title": _title(call, kind)[:TEXT_CHARS_MAX], "status": "running"}
    if status not in ("completed", "failed"):
        return step
    codes = (_at(call, *path) for path in _EXIT_CODES)
    code = next((value for value in codes if type(value) is int and abs(value) < 1 << 31), None)
    has_output = (
        status == "failed" or kind not in _FILE_KINDS
    )  # omit output that is only file content
    output = _output(call)[-TEXT_CHARS_MAX:] if has_output else ""
    return {**step, "status": status, "exit_code": code, "output": output}


def _title(call: Json, kind: str) -> str:
    """Return the title to display for a coding agent's tool call.

    This is the command that it runs, or the files that it accesses. If neither is known, it is the
    call's own title, followed by any search pattern or URL.
    """
    command = _at(call, "rawInput", "command") or _at(call, "rawInput", "cmd")
    if isinstance(command, list):
        command = " ".join(map(str, command))
    if isinstance(command, str) and command and kind not in _FILE_KINDS:
        return command
    paths = [_text_at(location, "path") for location in _list_at(call, "locations")]
    if kind in _FILE_KINDS and any(paths):
        project = f"{Path.cwd()}/"
        short = (
            path[len(project) :] if path.startswith(project) else path for path in paths if path
        )
        return ", ".join(dict.fromkeys(short))
    title = _text_at(call, "title")
    wanted = _text_at(call, "rawInput", "pattern") or _text_at(call, "rawInput", "url")
    return title if wanted in title else f"{title} {wanted}".strip()


def _output(call: Json) -> str:
    texts = (_text_at(block, "content", "text") for block in _list_at(call, "content"))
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
