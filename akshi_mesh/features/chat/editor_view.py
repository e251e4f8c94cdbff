"""What the editor shows of one conversation: text, steps, and questions with buttons."""

import re
import secrets
from collections.abc import Callable, Mapping
from typing import Final

from akshi_mesh.features.chat.editor_wire import EditorWire, Json
from akshi_mesh.presentation.image_guard import ImageGuard, without_images

_KINDS: Final = {"yes": "allow_once", "always": "allow_always", "no": "reject_once"}
_TICKS: Final = re.compile(r"`+")


class EditorView:
    """One session of an editor. It takes the texts of agents for Markdown that loads nothing."""

    def __init__(self, wire: EditorWire, name: str) -> None:
        self.name = name
        self._wire = wire
        self._guard = ImageGuard()
        self._step = ""  # the id of the step that is shown as running

    def write(self, text: str) -> None:
        """Add to the agent's message; its end may be held back until `pause`."""
        if text:
            self._end_step()
            self._chunk("agent_message_chunk", self._guard.write(text))

    def pause(self) -> None:
        """Show all that was written, and end the running step."""
        self._chunk("agent_message_chunk", self._guard.flush())
        self._end_step()

    def write_code(self, text: str, language: str) -> None:
        """Add a block of code to the agent's message, which may have left another one open."""
        self.write(f"\n\n{_fenced(text, language)}\n")

    def repeat_own(self, text: str) -> None:
        """Show a message that the person has sent earlier."""
        self.pause()
        self._chunk("user_message_chunk", text)

    def begin_step(self, title: str) -> None:
        """Show what the task does or waits for, until something else happens."""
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
        """Let the person choose among "yes", "always" and "no"; return nothing if they do not.

        Args:
            title: of the question.
            labels: the words on the button of each choice that is offered.
            text: all that the person must read first.
            is_open: returns False once the question needs no answer.
        """
        self.pause()
        call = _call(secrets.token_hex(8), title)
        call["content"] = [{"type": "content", "content": {"type": "text", "text": _fenced(text)}}]
        self._update("tool_call", **call, status="pending")
        options = [{"optionId": one, "name": labels[one], "kind": _KINDS[one]} for one in labels]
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
    """Return a block of code that no line of `text` can end."""
    fence = "`" * max([3, *(len(ticks) + 1 for ticks in _TICKS.findall(text))])
    body = text.removesuffix("\n")
    return f"{fence}{language}\n{body}\n{fence}"
