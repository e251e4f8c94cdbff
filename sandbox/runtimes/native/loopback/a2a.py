"""Give tasks to a program that is an A2A server, and pass on what it says meanwhile.

    message ──▶ the server's task ──▶ progress, text ──▶ the sender
                  ▲     │ input-required ──▶ the sender ─┐
                  └─────┼──────────────── its reply ◀────┘
                        ▼ completed, or CancelTask

A server that streams sends each change. Of any other, the node reads the task again and again.
"""

import base64
import json
import math
from contextlib import suppress
from typing import Final

import h11
import trio

from sandbox.errors import ActFailed, MalformedInput, ProtocolBroken
from sandbox.formats import guest_json, json_cbor
from sandbox.formats.a2a.answer import (
    HISTORY_LENGTH,
    answer_of,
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
from sandbox.runtimes.native.loopback.a2a_link import ANSWER_BYTES_MAX, SERVER, A2ALink
from sandbox.runtimes.native.loopback.calls import HostCalls
from sandbox.runtimes.native.loopback.tasks import ProgramTask

END_S: Final = 2.0  # for a program whose connection broke to end; its exit code says more
SAME_QUESTION_S: Final = 30.0  # then a status without a time counts as the same question once more
PROGRESS_CHARS_MAX: Final = 2_000
_POLL_S: Final = 0.1  # between two polls of a task
_POLLS_PER_S_MAX: Final = 200  # for all tasks of a server
_SHOW_S: Final = 0.05  # between two pieces of text for the sender
_BLOBS: Final = "http://blobs.akshi.internal"  # docs/spec/blobs.md
_PIECE_BYTES: Final = 48 << 10
_ERRORS: Final = (MalformedInput, ProtocolBroken, h11.ProtocolError, OSError, *WRONG_SHAPE)


class A2AClient:
    """Runs tasks on the server behind `link`, side by side.

    Args:
        link: the way to the server.
        share: pays for the time on the loop.
        timeout_s: after this time of work in the server's background, a task counts as waiting.
    """

    def __init__(self, link: A2ALink, share: LoopShare, *, timeout_s: float = 0.0) -> None:
        self._link = link
        self._share = share
        self._timeout_s = timeout_s
        self._running: set[_ServerTask] = set()

    async def ask(self, task: ProgramTask) -> GuestReturned:
        """Return the outcome of a task; wait until the program listens."""
        theirs = _ServerTask(self._link, task, self._running)
        self._running.add(theirs)
        outcome = _failed("it was cancelled")
        with self._share.charged():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(theirs.show)
                nursery.start_soon(theirs.wait_after, self._timeout_s)
                nursery.start_soon(theirs.pass_on_cancel, nursery.cancel_scope)
                outcome = await _outcome(theirs, task)
                if task.cancelled.is_set():
                    await theirs.cancel()
                nursery.cancel_scope.cancel()
        self._running.remove(theirs)
        return outcome


async def _outcome(theirs: "_ServerTask", task: ProgramTask) -> GuestReturned:
    try:
        result = await theirs.result()
        if "task" in result and result["task"]["status"]["state"] != COMPLETED:
            return _failed(failure_of(result["task"]))
        text = await _written(task.calls, answer_of(result))
        return GuestReturned(ok=True, text=text, fuel_used=0)
    except MalformedInput as malformed:
        return _failed(f"its A2A server sent no valid answer: {malformed.why}")
    except WRONG_SHAPE as malformed:
        return _failed(f"its A2A server sent no valid answer ({malformed!r:.200})")
    except ActFailed as refused:
        await theirs.cancel()
        what = "question" if task.is_resting else "long answer"
        return _failed(f"the {what} of its A2A server was not passed on: {refused.fault.why}")
    except ProtocolBroken as failure:
        return _failed(str(failure))
    except (h11.ProtocolError, OSError):
        await trio.sleep(END_S)
        return _failed("its A2A server closed the connection, or did not answer in HTTP")


def _failed(why: str) -> GuestReturned:
    return GuestReturned(ok=False, text=why, fuel_used=0)


class _ServerTask:
    """Follows what the server makes of `task`; `running` are all tasks of that server."""

    def __init__(self, link: A2ALink, task: ProgramTask, running: set["_ServerTask"]) -> None:
        self._link = link
        self._task = task
        self._running = running
        self._found: Json = {}  # the server's task
        self._message: Json | None = None  # if that is the answer
        self._answered: Json | None = None  # the status with the question that has got its reply
        self._answered_s = -math.inf
        self._streamed_bytes = 0
        self._progress = self._text = ""  # that the sender has seen
        self._begun = trio.Event()
        self._changed = Signal()
        self._showing = trio.Lock()
        self._cancelling = trio.Lock()
        self._was_cancelled = False

    async def result(self) -> Json:
        """Return the message or the task with which the server ends."""
        message = self._task.facts["message"]
        replies = 0
        while True:
            await self._link.send(message, self._task.id, self._take)
            while self._goes_on():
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
        """Show the sender the progress and the text, until cancelled."""
        while True:
            await self._changed.wait()
            await self._show_events()
            await trio.sleep(_SHOW_S)

    async def wait_after(self, timeout_s: float) -> None:
        """Let the next task begin, once the server has shown that it works in the background."""
        await self._begun.wait()
        await trio.sleep(timeout_s)
        self._task.waits()

    async def pass_on_cancel(self, scope: trio.CancelScope) -> None:
        """Cancel the server's task with ours, and then `scope` if it has ended."""
        await self._task.cancelled.wait()
        await self._begun.wait()
        if await self.cancel():
            scope.cancel()

    async def cancel(self) -> bool:
        """Send CancelTask once, if the server has a task; return True if that ends it."""
        async with self._cancelling:
            if self._begun.is_set() and not self._was_cancelled:
                self._was_cancelled = True
                with suppress(*_ERRORS):
                    wanted = {"id": self._found["id"]}
                    found = await self._link.call("CancelTask", wanted, self._task.id)
                    return found["status"]["state"] not in RUNNING
        return False

    async def _reply(self, message_id: str) -> Json:
        """Ask the sender the server's question, and return the message with its reply."""
        await self._show_events()
        self._task.is_resting = True
        reply = await conversation.ask(self._task.calls, question_of(self._found))
        self._task.is_resting = False
        self._task.on_resume()
        self._answered, self._answered_s = self._found["status"], trio.current_time()
        self._progress = ""
        about = {"taskId": self._found["id"], "contextId": self._found["contextId"]}
        said: Json = {key: reply[key] for key in ("parts", "metadata") if key in reply}
        return {"messageId": message_id, "role": "ROLE_USER", **about, **said}

    def _goes_on(self) -> bool:
        """Return whether the server works. After a reply, it may still show its question."""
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
        """Note one event; return True if the server has ended or asks."""
        if "task" in event:
            self._found = event["task"]
        elif update := event.get("statusUpdate"):
            self._begin(update)
            if said := self._found["status"].get("message"):
                self._found["history"] = [said]
            self._found["status"] = update["status"]
            self._answered = None
        elif update := event.get("artifactUpdate"):
            self._begin(update)
            self._add(update["artifact"], is_appended=bool(update.get("append")))
        else:
            self._message = event["message"]
            return True
        self._begun.set()
        self._changed.notify()
        return not self._goes_on()

    def _begin(self, update: Json) -> None:
        """Make up the task for a stream that begins with an update."""
        if not self._found:
            ids = {"id": update["taskId"], "contextId": update.get("contextId", "")}
            self._found = ids | {"status": {"state": min(RUNNING)}}

    def _add(self, artifact: Json, *, is_appended: bool) -> None:
        artifacts = self._found["artifacts"] = self._found.get("artifacts") or []
        name = artifact.get("artifactId")
        known = next((one for one in reversed(artifacts) if one.get("artifactId") == name), None)
        if known is None:
            artifacts.append(known := {})
        if is_appended and known:
            known["parts"] += artifact["parts"]
            self._streamed_bytes += _size(artifact["parts"])
        else:
            self._streamed_bytes += _size(artifact) - _size(known)
            known.update(artifact)
        if self._streamed_bytes > ANSWER_BYTES_MAX:
            raise ProtocolBroken(SERVER, why=f"an answer over {ANSWER_BYTES_MAX} bytes")

    async def _show_events(self) -> None:
        calls = self._task.calls
        async with self._showing:
            with suppress(ActFailed, *WRONG_SHAPE):  # it may hold a secret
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
    """Return `parts` as JSON, with the longest contents as blobs until the rest fits."""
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
    for at in range(0, len(data), _PIECE_BYTES):
        piece = base64.b64encode(data[at : at + _PIECE_BYTES]).decode()
        put = {"url": f"{_BLOBS}/{len(data)}/{at}", "method": "PUT", "body_base64": piece}
        url = json.loads(await calls.call("http-fetch.fetch", json_cbor.dumps(put)))["body"]
    return url.replace("raw", kind, 1)
