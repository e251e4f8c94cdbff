"""Expose an agent to chat clients as a model named `NODE/AGENT`.

A chat client resends the whole conversation on every turn. The last message becomes a task, and the
earlier ones become its history. If the agent asks a question, that question ends the turn, and the
next turn is delivered as the reply.

`transcript.py` parses the request, and `continuation.py` finds its conversation.
"""

import base64
import json
from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

import trio

from akshi_mesh.api.errors import ControlError
from akshi_mesh.api.operation import Caller
from akshi_mesh.api.server import Api
from akshi_mesh.features.blob import operations as blob_operations
from akshi_mesh.features.inference.operations import ModelPart, ModelReply
from akshi_mesh.features.task import operations
from akshi_mesh.features.task.operations import TaskInfo, TaskState, rest_of
from akshi_mesh.gateways.a2a.large import stored
from akshi_mesh.gateways.continuation import continued, message_id_of
from akshi_mesh.gateways.cut_turns import CutTurns
from akshi_mesh.gateways.transcript import Transcript
from akshi_mesh.presentation.image_guard import ImageGuard, without_images
from identity.blobs import NAMED_MAX, PIECE_BYTES, blob_at, fits_inline
from sandbox.errors import FaultCode, MalformedInput
from sandbox.models.protocol import Json
from sandbox.pacing.rate import settle

WAIT_S: Final = 3_600.0  # per call; a turn keeps waiting while the client is connected
POLL_S: Final = 2.0  # how often a stream checks why its task is waiting
# The message, its history and the system prompt share one envelope of 60 KB.
INLINE_BYTES_MAX: Final = 16 << 10  # larger message contents become blobs
ANSWER_BYTES_MAX: Final = 1 << 20  # total size of the text blobs inlined into one response


@dataclass(eq=False, repr=False)
class AgentChat:
    """Runs one turn of a chat between the API client `caller` and the agent `target`, as a task."""

    api: Api
    caller: Caller
    target: str
    transcript: Transcript

    def __post_init__(self) -> None:
        self._guard = ImageGuard()
        self._sent: list[str] = []  # the response chunks sent to the client so far

    async def whole(self, cut: CutTurns, key: bytes) -> ModelReply:
        """Return the reply to an unstreamed request, whose `retry_key` is `key`.

        If this is cancelled, the task waits in `cut` for a retry of the request.
        """
        task = cut.take(key) or (await self._begin())[0]
        try:
            while _is_working(task):
                task = await self._wait(task["id"], WAIT_S, shown=None)
            return await self._reply(task, "", "")
        except BaseException:
            cut.keep(key, task, partial(_cancel_if_working, self.api, self.caller, task))
            raise

    async def parts(self) -> AsyncGenerator[ModelPart]:
        """Yield streamed text, then the final reply. Closing the generator cancels the task."""
        task, before = await self._begin()
        shown = list[str]()
        offset = len(before)
        last_status = ""
        # Clients concatenate status messages too, so they need their own guard.
        aside = ImageGuard()
        try:
            while _is_working(task):
                task = await self._wait(task["id"], POLL_S, shown=offset)
                if piece := task.get("piece"):
                    shown.append(piece)
                    offset += len(piece)
                    if safe := self._guarded(piece):
                        yield ModelPart(safe)
                elif _is_working(task):
                    if task["why"] not in ("", last_status):
                        safe = aside.write(task["why"]) + aside.flush()
                        yield ModelPart(waits=task["why"] if self.caller.gets_images else safe)
                    last_status = task["why"]
        finally:
            with trio.CancelScope(shield=True):  # the client cannot fetch the result later
                await _cancel_if_working(self.api, self.caller, task)
        reply = await self._reply(task, "".join(shown), before)
        if held := self._guard.flush():  # text still buffered when the task failed
            yield ModelPart(held)
        yield ModelPart(reply=reply)

    def _guarded(self, text: str) -> str:
        """Append `text` to the response, and return the part that can be sent now.

        Unless the client may receive images, possible Markdown images are buffered and turned into
        links.
        """
        self._sent.append(text if self.caller.gets_images else self._guard.write(text))
        return self._sent[-1]

    async def _wait(self, task_id: str, wait_s: float, *, shown: int | None) -> TaskInfo:
        call = self.api.call
        return await call(self.caller, operations.wait, task_id, wait_s=wait_s, shown=shown)

    async def _begin(self) -> tuple[TaskInfo, str]:
        """Send the user's new messages as a task, or as the reply to the agent's open question.

        Return the task and the text that its agent has streamed so far.
        """
        transcript = self.transcript
        message_id = message_id_of(transcript)
        parts = await self._new_parts()
        context_id, last = await continued(self.api, self.caller, self.target, transcript)
        if last and last["kind"] == "question" and last["state"] == TaskState.INPUT_REQUIRED:
            before = await self._wait(last["task_id"], 0.0, shown=0)
            task = await self.api.call(
                self.caller,
                operations.reply,
                last["task_id"],
                parts=parts,
                message_id=message_id,
                question_id=last["message"]["messageId"],
            )
            return task, before["piece"]
        task = await self.api.call(
            self.caller,
            operations.send,
            self.target,
            parts=await self._with_earlier_documents(parts),
            context_id=context_id,
            message_id=message_id,
            metadata={"system": transcript.system} if transcript.system else None,
            history=transcript.history,
        )
        return task, ""

    async def _new_parts(self) -> list[Json]:
        """Return the text and files of the user's new messages as A2A parts."""
        text = self.transcript.text
        files = [file for message in self.transcript.new for file in message.files]
        if len(files) >= NAMED_MAX:
            raise MalformedInput(
                f"messages: an agent accepts up to {NAMED_MAX - 1} files at a time"
            )
        parts: list[Json] = []
        if len(text) > INLINE_BYTES_MAX or not fits_inline([text, text]):
            parts.append(await self._blob([text.encode(errors="replace")], "text"))
        elif text or not files:
            parts.append({"text": text})
        return parts + [await self._file(file, INLINE_BYTES_MAX // len(files)) for file in files]

    async def _with_earlier_documents(self, parts: list[Json]) -> list[Json]:
        """Return the message `parts` plus the documents attached earlier in the chat.

        They are sent again because a follow-up question may refer to them.
        """
        earlier = []
        for file in self.transcript.earlier_documents[: max(0, NAMED_MAX - len(parts))]:
            with suppress(MalformedInput):  # an old invalid file must not fail every later turn
                # Always use a blob, to leave space in the envelope for the history.
                earlier.append(await self._file(file, 0))
        return parts + earlier

    async def _file(self, file: Json, inline_bytes_max: int) -> Json:
        part = dict(file)
        if len(part.get("raw", "")) > inline_bytes_max:
            pieces = await _decoded(part.pop("raw"))
            part |= await self._blob(pieces, "raw")
        return part

    async def _blob(self, pieces: list[bytes], kind: str) -> Json:
        cut = [
            piece[at : at + PIECE_BYTES]
            for piece in pieces
            for at in range(0, len(piece), PIECE_BYTES)
        ]
        blob = await stored(self.api, self.caller, cut)
        return {"url": str(replace(blob, kind=kind))} if blob else {kind: ""}

    async def _reply(self, task: TaskInfo, shown: str, before: str) -> ModelReply:
        """Convert a task's result, question or failure into the final reply for a chat client.

        `shown` is the text already streamed in this turn, and `before` the text streamed in earlier
        turns. If the result starts with that text, it is not repeated.
        """
        if task["question"] is not None:
            parts = task["question"]["message"]["parts"]
        elif task["state"] == TaskState.COMPLETED and task["result"] is not None:
            parts = [
                part
                for artifact in task["result"].get("artifacts", ())
                for part in artifact["parts"]
            ]
        else:  # both codes map to HTTP statuses that clients do not retry
            is_refused = task["state"] == TaskState.REJECTED
            code = FaultCode.NOT_ALLOWED if is_refused else FaultCode.UNKNOWN
            why = task["why"] or task["state"]
            why = why if self.caller.gets_images else without_images(why)
            return ModelReply(None, code, f"task {task['id'][:8]}: {why}")
        said = await self._text_of(task["id"], parts)
        rest = min(rest_of(said, shown=shown), rest_of(said, shown=before + shown), key=len)
        self._guarded(rest if shown else rest or said)
        text = "".join(self._sent) + self._guard.flush()
        usage = {"tokens_in": 0, "tokens_out": 0}
        return ModelReply({"text": text, "finish": "stop", "usage": usage, "cost": None})

    async def _text_of(self, task_id: str, parts: Sequence[Json]) -> str:
        """Return `parts` as Markdown: text first, then data, links and file names."""
        texts = list[str]()
        others = list[str]()
        room = ANSWER_BYTES_MAX
        for part in parts:
            blob = blob_at(part.get("url"))
            if "text" in part:
                texts.append(part["text"])
            elif "data" in part:
                others.append(f"```json\n{json.dumps(part['data'], ensure_ascii=False)}\n```")
            elif blob and blob.kind != "raw" and blob.size <= room:
                room -= blob.size
                others.append(await self._read(task_id, blob.cid, blob.size))
            elif "url" in part and not blob:
                others.append(part["url"])
            else:
                name = part.get("filename") or part.get("mediaType") or "a file"
                others.append(f"({name}: `akshi-node task get {task_id[:8]} --save DIR`)")
        return "\n\n".join(["\n".join(texts), *others] if texts else others)

    async def _read(self, task_id: str, cid: str, size: int) -> str:
        data = bytearray()
        get = blob_operations.get
        for at in range(0, size, PIECE_BYTES):
            data += await self.api.call(self.caller, get, bytes.fromhex(task_id), cid, offset=at)
            await settle()
        return data.decode(errors="replace")


def _is_working(task: TaskInfo) -> bool:
    return not (task["final"] or task["question"])


async def _cancel_if_working(api: Api, caller: Caller, task: TaskInfo) -> None:
    if _is_working(task):
        with suppress(ControlError):
            await api.call(caller, operations.cancel, task["id"])


async def _decoded(raw: str) -> list[bytes]:
    """Decode base64 in chunks, yielding to the event loop. Raises MalformedInput."""
    pieces = []
    step = PIECE_BYTES // 3 * 4
    for at in range(0, len(raw), step):
        try:
            pieces.append(base64.b64decode(raw[at : at + step], validate=True))
        except ValueError as malformed:
            raise MalformedInput("the data of a file is not base64") from malformed
        await settle()
    return pieces
