"""Let a chat program talk with an agent as if that were a model named `NODE/AGENT`.

Such a program keeps the conversation itself, and sends all of it with each turn. Its last message
becomes a task, and the earlier ones the history. If the agent asks back, the question is the answer
of that turn, and the next turn is the reply.

A request has no id of a conversation. So the id of each message begins with a hash of all that the
program has sent until then. A request continues a conversation of the node only if it repeats those
messages and their answer; one that was edited begins another. Nothing is kept here.
"""

import base64
import hashlib
import json
import secrets
from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, Self

import trio

from akshi_mesh.api.errors import ControlError
from akshi_mesh.api.operation import Caller
from akshi_mesh.api.server import Api
from akshi_mesh.feature import has
from akshi_mesh.features.inference.operations import ModelPart, ModelReply
from akshi_mesh.features.task import operations
from akshi_mesh.features.task.operations import TaskInfo, TaskState, rest_of
from akshi_mesh.gateways.a2a.large import stored
from identity.blobs import NAMED_MAX, PIECE_BYTES, blob_at, fits_inline
from sandbox.errors import FaultCode, MalformedInput
from sandbox.models.protocol import Json
from sandbox.pacing.rate import settle

if has("blob", "operations"):
    from akshi_mesh.features.blob import operations as blob_operations

WAIT_S: Final = 3_600.0  # for one call; a turn waits as long as its program does
# The message, its history and the system prompt share one envelope of 60 KB.
INLINE_BYTES_MAX: Final = 16 << 10  # of the contents of the message; longer ones become blobs
EARLIER_CHARS_MAX: Final = 8_000  # of one message of the history
SYSTEM_CHARS_MAX: Final = 4_000
HISTORY_MAX: Final = 200
CONVERSATIONS_MAX: Final = 100  # the latest ones of a program with an agent can be continued
ANSWER_BYTES_MAX: Final = 1 << 20  # of the long texts of one answer; they are written at once
_ROLES: Final = {"user": "ROLE_USER", "assistant": "ROLE_AGENT"}
_DIGITS: Final = 24  # of a hash in an id


@dataclass(frozen=True, slots=True)
class Transcript:
    """The messages of a request: the `new` ones of the user, and the `earlier` ones."""

    system: str
    earlier: list[Json]
    new: list[Json]

    @classmethod
    def read(cls, prompt: Json) -> Self:
        """Return the transcript in the argument of `inference.prompt`, or raise MalformedInput."""
        if "schema" in prompt or "json_object" in prompt:
            raise MalformedInput("response_format: an agent chooses the form of its answer")
        if prompt.get("tool_choice", "auto") not in ("auto", "none"):
            raise MalformedInput("tool_choice: an agent uses only its own tools")
        messages = prompt["messages"]
        if not messages or messages[-1]["role"] != "user":
            raise MalformedInput("messages: the last one for an agent is the user's")
        system = "\n\n".join(one["content"] for one in messages if one["role"] == "system")
        said = [one for one in messages if one["role"] in ("user", "assistant")]
        cut = max((at for at, one in enumerate(said, 1) if one["role"] == "assistant"), default=0)
        return cls(system[:SYSTEM_CHARS_MAX], said[:cut], said[cut:])

    @property
    def history(self) -> list[Json]:
        """The texts of the earlier messages as A2A Messages."""
        return [
            {
                "messageId": f"earlier-{number}",
                "role": _ROLES[one["role"]],
                "parts": [{"text": one["content"][:EARLIER_CHARS_MAX]}],
            }
            for number, one in enumerate(self.earlier[-HISTORY_MAX:])
        ]

    @property
    def context_prefix(self) -> str:
        """The start of the context id of each conversation with this first message."""
        return f"chat-{_digest((self.earlier or self.new)[:1])}-"


class AgentChat:
    """One turn of the program `caller` with the agent `target`."""

    def __init__(self, api: Api, caller: Caller, target: str, transcript: Transcript) -> None:
        self._api = api
        self._caller = caller
        self._target = target
        self._transcript = transcript

    async def parts(self, *, is_streamed: bool) -> AsyncGenerator[ModelPart]:
        """Yield the text while the agent writes it, then the reply. Closing cancels the task."""
        task, before = await self._begin()
        shown, offset = list[str](), len(before)
        try:
            while not (task["final"] or task["question"]):
                task = await self._wait(task["id"], WAIT_S, shown=offset if is_streamed else None)
                if piece := task.get("piece"):
                    shown.append(piece)
                    offset += len(piece)
                    yield ModelPart(piece)
        finally:
            if not (task["final"] or task["question"]):  # nobody could fetch the answer
                with trio.CancelScope(shield=True), suppress(ControlError):
                    await self._api.call(self._caller, operations.cancel, task["id"])
        yield ModelPart(
            reply=await self._reply(task, "".join(shown), before if is_streamed else "")
        )

    async def _wait(self, task_id: str, wait_s: float, *, shown: int | None) -> TaskInfo:
        call = self._api.call
        return await call(self._caller, operations.wait, task_id, wait_s=wait_s, shown=shown)

    async def _begin(self) -> tuple[TaskInfo, str]:
        """Send a task or a reply; return the task, and the text that its agent has written."""
        transcript = self._transcript
        message_id = f"{_digest(transcript.earlier + transcript.new)}-{secrets.token_hex(8)}"
        parts = await self._new_parts()
        context_id, last = await self._continued()
        if last and last["kind"] == "question" and last["state"] == TaskState.INPUT_REQUIRED:
            before = await self._wait(last["task_id"], 0.0, shown=0)
            task = await self._api.call(
                self._caller,
                operations.reply,
                last["task_id"],
                parts=parts,
                message_id=message_id,
                question_id=last["message"]["messageId"],
            )
            return task, before["piece"]
        task = await self._api.call(
            self._caller,
            operations.send,
            self._target,
            parts=parts,
            context_id=context_id,
            message_id=message_id,
            metadata={"system": transcript.system} if transcript.system else None,
            history=transcript.history,
        )
        return task, ""

    async def _continued(self) -> tuple[str, operations.Turn | None]:
        """Return the id of the conversation that the request continues, and its last message."""
        call, caller, target = self._api.call, self._caller, self._target
        earlier, prefix = self._transcript.earlier, self._transcript.context_prefix
        if earlier:
            asked, answered = _digest(earlier[:-1]), earlier[-1]["content"].strip()
            for one in await call(
                caller, operations.conversations, target, limit=CONVERSATIONS_MAX
            ):
                if not one["context_id"].startswith(prefix):
                    continue
                match await call(caller, operations.turns, target, one["context_id"], limit=2):
                    case [ours, last] if ours["message"]["messageId"].startswith(asked):
                        said = last["text"].strip()
                        if said in answered or (answered and said.endswith(answered)):
                            return one["context_id"], last
        return prefix + secrets.token_hex(8), None

    async def _new_parts(self) -> list[Json]:
        """Return the texts and the images of the user's new messages as A2A parts."""
        new = self._transcript.new
        text = "\n\n".join(one["content"] for one in new if one["content"].strip())
        images = [image for one in new for image in one.get("images", ())]
        if len(images) >= NAMED_MAX:
            raise MalformedInput(f"messages: an agent takes up to {NAMED_MAX - 1} images at a time")
        parts: list[Json] = []
        if len(text) > INLINE_BYTES_MAX or not fits_inline([text, text]):
            parts.append(await self._blob([text.encode(errors="replace")], "text"))
        elif text or not images:
            parts.append({"text": text})
        for image in images:
            raw = image.get("raw")
            if not isinstance(raw, str) or not isinstance(image.get("mediaType"), str):
                raise MalformedInput("an image has its data in base64, and a media type")
            is_short = len(raw) <= INLINE_BYTES_MAX // len(images)
            content = {"raw": raw} if is_short else await self._blob(await _decoded(raw), "raw")
            parts.append(content | {"mediaType": image["mediaType"]})
        return parts

    async def _blob(self, pieces: list[bytes], kind: str) -> Json:
        cut = [
            one[at : at + PIECE_BYTES] for one in pieces for at in range(0, len(one), PIECE_BYTES)
        ]
        blob = await stored(self._api, self._caller, cut)
        return {"url": str(replace(blob, kind=kind))} if blob else {kind: ""}

    async def _reply(self, task: TaskInfo, shown: str, before: str) -> ModelReply:
        """Return the question or the answer of the agent, behind the text that was `shown`.

        An answer may begin with the text of the turn `before`; that is not shown twice.
        """
        if task["question"] is not None:
            parts = task["question"]["message"]["parts"]
        elif task["state"] == TaskState.COMPLETED and task["result"] is not None:
            parts = [part for one in task["result"].get("artifacts", ()) for part in one["parts"]]
        else:  # clients do not ask again after either status
            is_refused = task["state"] == TaskState.REJECTED
            code = FaultCode.NOT_ALLOWED if is_refused else FaultCode.UNKNOWN
            return ModelReply(None, code, f"task {task['id'][:8]}: {task['why'] or task['state']}")
        said = await self._text_of(task["id"], parts)
        rest = min(rest_of(said, shown=shown), rest_of(said, shown=before + shown), key=len)
        text = shown + rest or said
        usage = {"tokens_in": 0, "tokens_out": 0}
        return ModelReply({"text": text, "finish": "stop", "usage": usage, "cost": None})

    async def _text_of(self, task_id: str, parts: Sequence[Json]) -> str:
        """Return `parts` as Markdown: the texts, then data, links and the names of files."""
        texts, others, room = (
            list[str](),
            list[str](),
            ANSWER_BYTES_MAX if has("blob", "operations") else 0,
        )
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
        data, get = bytearray(), blob_operations.get
        for at in range(0, size, PIECE_BYTES):
            data += await self._api.call(self._caller, get, bytes.fromhex(task_id), cid, offset=at)
            await settle()
        return data.decode(errors="replace")


def _digest(messages: Sequence[Json]) -> str:
    """Return a hash of messages; an image counts by its length and its end."""
    digest = hashlib.sha256()
    for one in messages:
        raws = [str(image.get("raw")) for image in one.get("images", ())]
        images = [(len(raw), raw[-64:]) for raw in raws]
        digest.update(json.dumps([one["role"], one["content"].strip(), images]).encode())
    return digest.hexdigest()[:_DIGITS]


async def _decoded(raw: str) -> list[bytes]:
    """Return the bytes of an image in pieces, or raise MalformedInput."""
    pieces, step = [], PIECE_BYTES // 3 * 4
    for at in range(0, len(raw), step):
        try:
            pieces.append(base64.b64decode(raw[at : at + step], validate=True))
        except ValueError as malformed:
            raise MalformedInput("the data of an image is not base64") from malformed
        await settle()
    return pieces
