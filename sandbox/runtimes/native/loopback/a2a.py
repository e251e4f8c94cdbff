"""Run tasks on a native agent that is an A2A server, and relay its updates to the sender.

    message ──▶ the server's task ──▶ progress, text ──▶ the sender
                  ▲     │ input-required ──▶ the sender ─┐
                  └─────┼──────────────── its reply ◀────┘
                        ▼ completed, or CancelTask

A server that does not support streaming is polled.

A batch sends a failed task again. So once the server may have the message, the task only counts as
failed if the server says so, or exits. After any other trouble, its outcome is unknown.
"""

import base64
import json
import math
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import h11
import trio

from sandbox.errors import ActFailed, MalformedInput, ProtocolBroken
from sandbox.formats import guest_json, json_cbor
from sandbox.formats.a2a.answer import (
    AS_UNKNOWN,
    HISTORY_LENGTH,
    answer_of,
    attachments_of,
    drop_thoughts,
    failure_of,
    progress_of,
    question_of,
    written_in,
)
from sandbox.formats.a2a.protocol import COMPLETED, INPUT_REQUIRED, RUNNING, WRONG_SHAPE, Json
from sandbox.hostcall import GuestReturned
from sandbox.pacing.rate import LoopShare
from sandbox.pacing.signal import Signal
from sandbox.runtimes.native.loopback import conversation
from sandbox.runtimes.native.loopback.a2a_link import (
    ANSWER_BYTES_MAX,
    SERVER,
    A2ALink,
    RequestRefused,
)
from sandbox.runtimes.native.loopback.calls import HostCalls
from sandbox.runtimes.native.loopback.tasks import ProgramTask

END_S: Final = 2.0  # after a broken connection, wait for an exit code, which explains more
# After this, an unchanged status without a timestamp is a new question.
SAME_QUESTION_S: Final = 30.0
PROGRESS_CHARS_MAX: Final = 2_000
_POLL_S: Final = 0.1  # the minimum interval between polls of a task
_POLLS_PER_S_MAX: Final = 200  # across all of a server's tasks
_SHOW_S: Final = 0.05  # the minimum interval between updates to the sender
_BLOBS: Final = "http://blobs.akshi.internal"  # docs/spec/blobs.md
_PIECE_BYTES: Final = 48 << 10
_ERRORS: Final = (MalformedInput, ProtocolBroken, h11.ProtocolError, OSError, *WRONG_SHAPE)


@dataclass(eq=False, slots=True)
class A2AClient:
    """Runs tasks concurrently on the A2A server behind `link`."""

    link: A2ALink
    share: LoopShare  # limits how much of the node's event loop time this agent may use
    timeout_s: float = 0.0  # how long the server may work on a task before the next may also start
    hide_thoughts: bool = False
    _running: set[_ServerTask] = field(default_factory=set)

    async def ask(self, task: ProgramTask) -> GuestReturned:
        """Run a task and return its outcome, first waiting for the server to start listening."""
        server_task = _ServerTask(self.link, task, self._running, hide_thoughts=self.hide_thoughts)
        self._running.add(server_task)
        outcome = _failed("it was cancelled")
        with self.share.charged():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(server_task.show)
                nursery.start_soon(server_task.wait_after, self.timeout_s)
                nursery.start_soon(server_task.forward_cancel, nursery.cancel_scope)
                outcome = await _outcome(server_task, task)
                if task.cancelled.is_set():
                    await server_task.cancel()
                nursery.cancel_scope.cancel()
        self._running.remove(server_task)
        return outcome


async def _outcome(server_task: _ServerTask, task: ProgramTask) -> GuestReturned:
    try:
        result = await server_task.result()
        if "task" in result and result["task"]["status"]["state"] != COMPLETED:
            return _failed(failure_of(result["task"]))
        text = await _written(task.calls, answer_of(result))
        return GuestReturned(ok=True, text=text, fuel_used=0)
    except MalformedInput as malformed:
        why = f"its A2A server sent an invalid response: {malformed.why}"
    except WRONG_SHAPE as malformed:
        why = f"its A2A server sent an invalid response ({malformed!r:.200})"
    except ActFailed as refused:
        await server_task.cancel()
        what = "question" if task.is_resting else "long answer"
        why = f"could not forward the {what} from its A2A server: {refused.fault.why}"
    except ProtocolBroken as failure:
        why = str(failure)
    except h11.ProtocolError, OSError:
        await trio.sleep(END_S)
        why = "its A2A server closed the connection or sent invalid HTTP"
    return _failed(AS_UNKNOWN + why if server_task.may_have_run else why)


def _failed(why: str) -> GuestReturned:
    return GuestReturned(ok=False, text=why, fuel_used=0)


class _ServerTask:
    """Forwards the node's `task` to an agent's A2A server, and tracks its state on that server.

    `running` is the shared set of all `_ServerTask` objects for the same server.
    """

    def __init__(
        self, link: A2ALink, task: ProgramTask, running: set[_ServerTask], *, hide_thoughts: bool
    ) -> None:
        self._hide_thoughts = hide_thoughts
        self._link = link
        self._task = task
        self._running = running
        self._found: Json = {}  # the server's task
        self._message: Json | None = None  # set if the server responds with a plain message
        self._answered: Json | None = None  # the status whose question was last answered
        self._answered_s = -math.inf
        self._shown: list[Json] = []  # the attachments at the last question
        self._is_refused = False  # the server answered the last message with an error
        self._streamed_bytes = 0
        self._progress = self._text = ""  # already sent to the sender
        self._begun = trio.Event()
        self._changed = Signal()
        self._showing = trio.Lock()
        self._cancelling = trio.Lock()
        self._was_cancelled = False

    @property
    def may_have_run(self) -> bool:
        """Whether the server may have completed the task, or may still do so."""
        return self._link.has_card and not (self._is_refused or self._task.is_resting)

    async def result(self) -> Json:
        """Send the task to the A2A server, and return its final Message or Task.

        Questions from the server are relayed to the task's sender along the way.
        """
        message = self._task.facts["message"]
        replies = 0
        while True:
            try:
                await self._link.send(message, self._task.id, self._take)
            except RequestRefused:
                self._is_refused = True
                raise
            while self._is_working():
                await trio.sleep(max(_POLL_S, len(self._running) / _POLLS_PER_S_MAX))
                wanted = {"id": self._found["id"], "historyLength": HISTORY_LENGTH}
                self._take({"task": await self._link.call("GetTask", wanted, self._task.id)})
            if self._message is not None:
                return {"message": self._message}
            if self._found["status"]["state"] != INPUT_REQUIRED:
                return {"task": self._found}
            replies += 1
            message = await self._reply(f"{self._task.id}-{replies}")

    async def show(self) -> None:
        """Relay progress and streamed text to the sender, until cancelled."""
        while True:
            await self._changed.wait()
            await self._show_events()
            await trio.sleep(_SHOW_S)

    async def wait_after(self, timeout_s: float) -> None:
        """Let the agent start another task once the A2A server has had this one for `timeout_s`.

        This task keeps running, but is reported to the node as waiting.
        """
        await self._begun.wait()
        await trio.sleep(timeout_s)
        self._task.waits()

    async def forward_cancel(self, scope: trio.CancelScope) -> None:
        """Wait until the node's task is cancelled, then cancel it on the A2A server too.

        If the server stops the task, also cancel `scope`.
        """
        await self._task.cancelled.wait()
        await self._begun.wait()
        if await self.cancel():
            scope.cancel()

    async def cancel(self) -> bool:
        """Ask the A2A server to cancel the task, and return whether the task stopped.

        Return False without asking if the task has not begun, or the request was already sent.
        """
        async with self._cancelling:
            if self._begun.is_set() and not self._was_cancelled:
                self._was_cancelled = True
                with suppress(*_ERRORS):
                    wanted = {"id": self._found["id"]}
                    found = await self._link.call("CancelTask", wanted, self._task.id)
                    return found["status"]["state"] not in RUNNING
        return False

    async def _reply(self, message_id: str) -> Json:
        """Relay the server's question to the sender, and return the reply as an A2A Message."""
        await self._show_events()
        self._task.is_resting = True
        question = await _written(self._task.calls, question_of(self._found, self._shown))
        self._shown = attachments_of(self._found)
        reply = await conversation.ask(self._task.calls, json.loads(question))
        self._task.is_resting = False
        self._task.on_resume()
        self._answered = self._found["status"]
        self._answered_s = trio.current_time()
        self._progress = ""
        about = {"taskId": self._found["id"], "contextId": self._found["contextId"]}
        content: Json = {key: reply[key] for key in ("parts", "metadata") if key in reply}
        return {"messageId": message_id, "role": "ROLE_USER", **about, **content}

    def _is_working(self) -> bool:
        """Return whether the A2A server is still working on the task.

        Just after receiving a reply, a server may still report "input required" for the question
        that was answered. That stale status counts as working.
        """
        if self._message is not None:
            return False
        status = self._found["status"]
        if status["state"] != INPUT_REQUIRED or self._answered is None:
            self._answered = None
            return status["state"] in RUNNING
        is_same = status.get("timestamp") == self._answered.get("timestamp")
        is_same &= status.get("message") in (None, self._answered.get("message"))
        is_early = trio.current_time() < self._answered_s + SAME_QUESTION_S
        return is_same and bool(status.get("timestamp") or is_early)

    def _take(self, event: Json) -> bool:
        """Apply an event from the server. Return True if its task has ended or asks a question."""
        if self._hide_thoughts:
            drop_thoughts(event)
        if "task" in event:
            self._found = event["task"]
        elif update := event.get("statusUpdate"):
            self._begin(update)
            if previous := self._found["status"].get("message"):
                self._found["history"] = [previous]
            self._found["status"] = update["status"]
            if (update.get("metadata") or {}).get("inDoubt"):
                self._found["metadata"] = {"inDoubt": True}
            self._answered = None
        elif update := event.get("artifactUpdate"):
            self._begin(update)
            self._add(update["artifact"], is_appended=bool(update.get("append")))
        else:
            self._message = event["message"]
            return True
        self._begun.set()
        self._changed.notify()
        return not self._is_working()

    def _begin(self, update: Json) -> None:
        """Create a placeholder task if the stream starts with an update instead of a task."""
        if not self._found:
            ids = {"id": update["taskId"], "contextId": update.get("contextId", "")}
            self._found = ids | {"status": {"state": min(RUNNING)}}

    def _add(self, artifact: Json, *, is_appended: bool) -> None:
        artifacts = self._found["artifacts"] = self._found.get("artifacts") or []
        name = artifact.get("artifactId")
        known = next((old for old in reversed(artifacts) if old.get("artifactId") == name), None)
        if known is None:
            artifacts.append(known := {})
        if is_appended and known:
            known["parts"] += artifact["parts"]
            self._streamed_bytes += _size(artifact["parts"])
        else:
            self._streamed_bytes += _size(artifact) - _size(known)
            known.update(artifact)
        if self._streamed_bytes > ANSWER_BYTES_MAX:
            raise ProtocolBroken(SERVER, why=f"the response exceeds {ANSWER_BYTES_MAX} bytes")

    async def _show_events(self) -> None:
        calls = self._task.calls
        async with self._showing:
            # The gate may reject text that contains a secret.
            with suppress(ActFailed, *WRONG_SHAPE):
                is_working = self._found["status"]["state"] in RUNNING
                progress = progress_of(self._found)[:PROGRESS_CHARS_MAX] if is_working else ""
                if progress and progress != self._progress:
                    self._progress = progress
                    await calls.call("task.progress", progress.encode(errors="replace").decode())
            with suppress(ActFailed, *WRONG_SHAPE):
                text = written_in(self._found).encode(errors="replace").decode()
                if len(text) > len(self._text) and text.startswith(self._text):
                    new = text[len(self._text) :]
                    self._text = text
                    await conversation.write(calls, new)


def _size(value: object) -> int:
    return len(guest_json.write(value))


async def _written(calls: HostCalls, parts: list[Json]) -> str:
    """Serialize `parts` as JSON, moving the largest contents to blobs until the rest fits."""
    sizes = [len(guest_json.write(part).encode()) + 1 for part in parts]
    for at in sorted(range(len(parts)), key=lambda at: -sizes[at]):
        kind = next((kind for kind in ("text", "raw", "data") if kind in parts[at]), None)
        if sum(sizes) >= guest_json.PARTS_BYTES_MAX and kind:
            parts[at]["url"] = await _stored(calls, kind, parts[at].pop(kind))
            sizes[at] = len(guest_json.write(parts[at]).encode()) + 1
    return guest_json.write(parts)


async def _stored(calls: HostCalls, kind: str, content: object) -> str:
    """Store the content of a part as a blob, and return its URL."""
    data = (guest_json.write(content) if kind == "data" else str(content)).encode()
    data = base64.b64decode(data) if kind == "raw" else data
    url = ""
    for offset in range(0, len(data), _PIECE_BYTES):
        chunk = base64.b64encode(data[offset : offset + _PIECE_BYTES]).decode()
        put = {"url": f"{_BLOBS}/{len(data)}/{offset}", "method": "PUT", "body_base64": chunk}
        url = json.loads(await calls.call("http-fetch.fetch", json_cbor.dumps(put)))["body"]
    return url.replace("raw", kind, 1)
