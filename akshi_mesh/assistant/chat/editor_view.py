"""Render a conversation in an editor: text, steps, and prompts with buttons."""

import re
import secrets
from collections.abc import Callable, Mapping
from typing import Final

from akshi_mesh.assistant.chat.editor_wire import EditorWire, Json
from akshi_mesh.presentation.image_guard import ImageGuard, without_images

_KINDS: Final = {
    "yes": "allow_once",
    "all": "allow_once",
    "always": "allow_always",
    "no": "reject_once",
}
_TICKS: Final = re.compile(r"`+")


class EditorView:
    """Displays an agent's output in an editor, sanitizing Markdown so it cannot load images."""

    def __init__(self, wire: EditorWire, name: str) -> None:
        self.name = name
        self._wire = wire
        self._guard = ImageGuard()
        self._step = ""  # the id of the step that is shown as running

    def write(self, text: str) -> None:
        """Append `text` to the agent's message in the editor.

        A possible Markdown image may be held back until its paragraph ends or `pause` is called.
        """
        if text:
            self._end_step()
            self._chunk("agent_message_chunk", self._guard.write(text))

    def pause(self) -> None:
        """Flush buffered text to the editor, and mark the current progress step as finished."""
        self._chunk("agent_message_chunk", self._guard.flush())
        self._end_step()

    def write_code(self, text: str, language: str) -> None:
        """Append a Markdown code block to the agent's message.

        The code is sanitized like other text, because an unclosed fence earlier in the message
        could make the editor render it as Markdown.
        """
        self.write(f"\n\n{_fenced(text, language)}\n")

    def replay_user_message(self, text: str) -> None:
        """Replay a message that the user sent earlier."""
        self.pause()
        self._chunk("user_message_chunk", text)

    def begin_step(self, title: str) -> None:
        """Show what the task is doing or waiting for, until the next update."""
        self.pause()
        self._step = secrets.token_hex(8)
        self._update("tool_call", **_call(self._step, title), status="in_progress")

    def _end_step(self) -> None:
        step = self._step
        self._step = ""
        if step:
            self._update("tool_call_update", toolCallId=step, status="completed")

    def choose(
        self, title: str, labels: Mapping[str, str], *, text: str, is_open: Callable[[], bool]
    ) -> str:
        """Let the user choose a key of `labels`, and return "" if no choice is made.

        The user should read `text` first. `is_open` returns False once no answer is needed.
        """
        self.pause()
        call = _call(secrets.token_hex(8), title)
        call["content"] = [{"type": "content", "content": {"type": "text", "text": _fenced(text)}}]
        self._update("tool_call", **call, status="pending")
        options = [{"optionId": key, "name": labels[key], "kind": _KINDS[key]} for key in labels]
        params = {"sessionId": self.name, "toolCall": call, "options": options}
        match self._wire.ask("session/request_permission", params, is_wanted=is_open):
            case {"outcome": {"outcome": "selected", "optionId": str(choice)}} if choice in labels:
                pass
            case _:
                choice = ""
        status = "failed" if choice == "no" else "completed"
        self._update("tool_call_update", toolCallId=call["toolCallId"], status=status)
        return choice

    def _chunk(self, kind: str, text: str) -> None:
        if text:
            self._update(kind, content={"type": "text", "text": text})

    def _update(self, kind: str, /, **fields: object) -> None:
        params = {"sessionId": self.name, "update": {"sessionUpdate": kind, **fields}}
        self._wire.send(method="session/update", params=params)


def _call(id: str, title: str) -> Json:
    return {"toolCallId": id, "title": without_images(" ".join(title.split())), "kind": "other"}


def _fenced(text: str, language: str = "") -> str:
    """Wrap `text` in a Markdown code fence that `text` itself cannot close."""
    fence = "`" * max([3, *(len(ticks) + 1 for ticks in _TICKS.findall(text))])
    body = text.removesuffix("\n")
    return f"{fence}{language}\n{body}\n{fence}"
