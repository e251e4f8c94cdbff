"""Serve version 1 of the Agent Client Protocol, so that an editor can use any agent.

A session maps to a conversation, and a prompt to a task or a reply to its question. The editor's
files are never read or changed. A task keeps running when the editor exits, and `session/load`
reattaches to it.
"""

import secrets
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import cached_property
from typing import Any, Final

from akshi_mesh.assistant.chat import editor_wire
from akshi_mesh.assistant.chat.editor_prompt import EditorPrompt
from akshi_mesh.assistant.chat.editor_turn import EditorTurn
from akshi_mesh.assistant.chat.editor_view import EditorView
from akshi_mesh.assistant.chat.editor_wire import EditorWire, Json
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.task.operations import TaskState
from akshi_mesh.presentation import diagnostics
from akshi_mesh.presentation.git_turns import shown_turns
from akshi_mesh.presentation.image_guard import without_images
from sync.support import RELEASE

PAGE: Final = 50  # conversations per response
_CAPABILITIES: Final = {
    "loadSession": True,
    "promptCapabilities": {"image": True, "audio": True, "embeddedContext": True},
    "sessionCapabilities": {"list": {}},
}
_NO_SERVERS: Final = (
    "The editor's MCP servers are ignored: an agent uses the servers on its own node"
)


@dataclass(slots=True)
class _EditorSession:
    """An editor's Agent Client Protocol session. The `busy` lock makes its prompts run in order."""

    view: EditorView
    note: str  # shown to the user at the first prompt
    cwd: str = ""  # the editor's working directory
    turn: EditorTurn | None = None  # set while the task waits for a reply
    busy: threading.Lock = field(default_factory=threading.Lock)
    cancelled: threading.Event = field(default_factory=threading.Event)


class EditorAgent:
    """An Agent Client Protocol server that connects a code editor to one agent.

    `find_target` returns that agent's address.
    """

    def __init__(self, session: Session, wire: EditorWire, find_target: Callable[[], str]) -> None:
        self._session = session
        self._wire = wire
        self._find_target = find_target
        self._conversations: dict[str, _EditorSession] = {}

    @cached_property
    def _target(self) -> str:
        """The agent's address.

        It is resolved on first use, because editors display request errors but not startup errors.
        """
        return self._find_target()

    def run(self) -> None:
        """Handle requests until the editor disconnects."""
        for call in self._wire.calls():
            chat = self._conversations.get(str(call["params"].get("sessionId")))
            if call["method"] == "session/cancel" and chat is not None:
                chat.cancelled.set()
                chat.cancelled = threading.Event()  # for later prompts
            if "id" in call:
                cancelled = threading.Event() if chat is None else chat.cancelled
                threading.Thread(target=self._answer, args=(call, cancelled), daemon=True).start()

    def _answer(self, call: Json, cancelled: threading.Event) -> None:
        id = call["id"]
        try:
            match call["method"], call["params"]:
                case "initialize", _:
                    about = {"name": "akshi-node", "version": RELEASE}
                    result = {"protocolVersion": 1, "agentCapabilities": _CAPABILITIES}
                    self._wire.send(id=id, result={**result, "agentInfo": about})
                case "session/new", params:
                    self._session.call(tasks.conversations, self._target, limit=1)
                    name = self._open(secrets.token_hex(6), params).view.name
                    self._wire.send(id=id, result={"sessionId": name})
                case "session/list", params:
                    self._wire.send(id=id, result=self._list(params))
                case "session/load", {"sessionId": str(name)} as params:
                    self._load(id, name, params)
                case "session/prompt", {"sessionId": str(name), "prompt": [*blocks]}:
                    stop = self._prompt(name, blocks, cancelled)
                    self._wire.send(id=id, result={"stopReason": stop})
                case "session/load" | "session/prompt", _:
                    raise UsageError(
                        "expected a sessionId and, for session/prompt, a list of content blocks"
                    )
                case method, _:
                    self._wire.refuse(id, editor_wire.NO_METHOD, f"unknown method {method[:80]}")
        except OperatorError as failure:
            is_usage = isinstance(failure, UsageError)
            code = editor_wire.INVALID_PARAMS if is_usage else editor_wire.FAILED
            self._wire.refuse(id, code, _error_message(failure))
        except Exception as failure:  # without a response, the editor would wait forever
            self._wire.refuse(id, editor_wire.FAILED, f"internal error: {failure!r}")
            raise

    def _open(self, name: str, params: Json) -> _EditorSession:
        note = _NO_SERVERS if params.get("mcpServers") else ""
        chat = self._conversations.setdefault(
            name, _EditorSession(EditorView(self._wire, name), note)
        )
        chat.cwd = str(params.get("cwd") or "")
        return chat

    def _list(self, params: Json) -> Json:
        cursor = str(params.get("cursor") or "")
        found = self._session.call(
            tasks.conversations, self._target, before=cursor, limit=PAGE, of_devices=True
        )
        sessions = [
            {
                "sessionId": info["context_id"],
                "cwd": params.get("cwd") or "/",  # conversations have no local directory
                "title": info["title"],
                "updatedAt": datetime.fromtimestamp(info["updated_ms"] / 1000, UTC).isoformat(),
            }
            for info in found
        ]
        more = {"nextCursor": found[-1]["cursor"]} if len(found) == PAGE else {}
        return {"sessions": sessions, **more}

    def _load(self, id: object, name: str, params: Json) -> None:
        """Handle the editor's `session/load` request by sending it the conversation `name`.

        If the conversation's last task is still running, go on to stream that task's output.
        """
        turns = shown_turns(self._session.call(tasks.turns, self._target, name))
        chat = self._open(name, params)
        is_open = bool(turns and turns[-1]["state"]) and not TaskState(turns[-1]["state"]).is_final
        is_new = is_open and chat.turn is None and chat.busy.acquire(blocking=False)
        for turn in turns[:-1] if is_new and turns[-1]["kind"] == "question" else turns:
            is_own = turn["kind"] in {"task", "reply"}
            if turn.get("reason") in {"reminder", "changes"}:  # not Markdown
                chat.view.write_code(turn["text"], "text")
            else:
                (chat.view.replay_user_message if is_own else chat.view.write)(turn["text"])
        chat.view.pause()
        self._wire.send(id=id, result={})
        if not is_new:
            return
        try:
            turn_now = EditorTurn(self._session, chat.view, turns[-1]["task_id"])
            self._follow(chat, turn_now, chat.cancelled)
        except OperatorError as failure:
            chat.view.write(f"\n\n{_error_message(failure)}")
            chat.view.pause()
        finally:
            chat.busy.release()

    def _prompt(self, name: str, blocks: list[object], cancelled: threading.Event) -> str:
        if (chat := self._conversations.get(name)) is None:
            raise UsageError(f"no session {name[:80]!r}: create or load it first")
        call = self._session.call
        parts = self._parts(EditorPrompt.read(blocks, chat.cwd))
        with chat.busy:
            if cancelled.is_set():
                return "cancelled"
            if chat.note:
                chat.view.begin_step(chat.note)
                chat.note = ""
            turn = chat.turn
            if turn and turn.question and (now := call(tasks.get, turn.task_id))["question"]:
                call(tasks.reply, now["id"], parts=parts, question_id=turn.question["id"])
            else:
                task = call(tasks.send, self._target, parts=parts, context_id=name, is_lasting=True)
                turn = EditorTurn(self._session, chat.view, task["id"])
            return self._follow(chat, turn, cancelled)

    def _follow(self, chat: _EditorSession, turn: EditorTurn, cancelled: threading.Event) -> str:
        stop = turn.follow(cancelled)
        chat.turn = turn if turn.question else None
        return stop

    def _parts(self, prompt: EditorPrompt) -> list[dict[str, Any]]:
        """Upload a prompt and return its message parts: the text, then each attached file."""
        node = self._session.node()
        parts = [node.upload(prompt.text)]
        for file in prompt.files:
            about = {"filename": file.name, "mediaType": file.media_type}
            parts.append(node.upload(file.content) | about)
        return parts


def _error_message(failure: OperatorError) -> str:
    hint = f"; try: {failure.hint}" if failure.hint else ""
    return without_images(diagnostics.with_home_options(f"{failure}{hint}"))
