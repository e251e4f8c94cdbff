"""Let a program talk with the sender of its task.

GET  /task/current     the task, with its context and metadata
GET  /task/history     the earlier messages of its conversation
POST /task/ask         {"text": "..."} or {"parts": [...]}; waits for the reply,
                       or answers null after "timeout_ms"
POST /task/write       {"text": "..."}, the next piece of the answer
POST /task/progress    {"text": "..."}
POST /task/step        a step of a coding agent; answers {"number": N}
GET  /task/last-prompt why the last prompt of a coding agent got no answer
"""

import json
from typing import Final

from sandbox.errors import ActFailed, FaultCode, MalformedInput
from sandbox.formats import json_cbor
from sandbox.models.protocol import body_of, table_of
from sandbox.runtimes.native.loopback.calls import TASK_HEADER, HostCalls, json_response
from sandbox.runtimes.native.loopback.naming import TaskFinder
from sandbox.runtimes.native.loopback.server import WebRequest, WebResponse
from sandbox.runtimes.native.loopback.tasks import Message, ProgramTask, name_in, text_of

PREFIX: Final = "/task/"
HISTORY_LENGTH: Final = 100
_WRITTEN_CHARS_MAX: Final = 8 << 10  # of one call, in any script


async def converse(request: WebRequest, finder: TaskFinder) -> WebResponse:
    """Return the response to a request below `PREFIX`. Raises MalformedInput, ActFailed."""
    task = await _task_of(request, finder)
    match request.method, request.path.removeprefix(PREFIX):
        case "GET", "current":
            return json_response(task.described)
        case "GET", "history":
            history = json.loads(await task.calls.call("task.history", HISTORY_LENGTH))
            return json_response(list(map(_described, history)))
        case "GET", "last-prompt":
            last = task.last_prompt
            return json_response({"why": last.why, "is_invalid": last.is_invalid})
        case "POST", "ask":
            body = table_of(body_of(request.body), "body")
            asked: object = body.get("parts") or [{"text": _text_in(request)}]
            if body.get("timeout_ms") is not None:
                asked = {"parts": asked, "timeout_ms": body["timeout_ms"]}
            reply = json.loads(await task.calls.call("task.ask", json_cbor.dumps(asked)))
            return json_response(reply and _described(reply))
        case "POST", "write":
            await write(task.calls, _text_in(request))
        case "POST", "progress":
            await task.calls.call("task.progress", _text_in(request))
        case "POST", "step":
            number = await task.calls.call("task.step", request.body.decode(errors="replace"))
            return json_response({"number": int(number)})
        case _:
            raise MalformedInput("expected GET current or history, or POST ask, write or progress")
    return json_response({})


async def ask(calls: HostCalls, parts: object) -> Message:
    """Ask the sender, and return its reply. Raises ActFailed."""
    return dict(json.loads(await calls.call("task.ask", json_cbor.dumps(parts))))


async def write(calls: HostCalls, text: str) -> None:
    """Show the sender the next piece of the answer. Raises ActFailed."""
    for at in range(0, len(text), _WRITTEN_CHARS_MAX):
        await calls.call("task.write", text[at : at + _WRITTEN_CHARS_MAX])


async def _task_of(request: WebRequest, finder: TaskFinder) -> ProgramTask:
    """Return the task of the request, and never guess: the words of one must not go to another."""
    name, _ = name_in(request)
    if name:
        if task := finder.named_in(request):
            return task
        raise ActFailed(FaultCode.CANCELLED, "the task of this request has ended")
    task, *others = await finder.wait_candidates()
    if others:
        raise MalformedInput(f"name the task in the header {TASK_HEADER} while tasks overlap")
    return task


def _text_in(request: WebRequest) -> str:
    text = table_of(body_of(request.body), "body").get("text")
    if not isinstance(text, str):
        raise MalformedInput('expected {"text": "..."}')
    return text.encode(errors="replace").decode()


def _described(message: Message) -> Message:
    return {
        "role": "agent" if message.get("role") == "ROLE_AGENT" else "user",
        "parts": message["parts"],
        "text": text_of(message["parts"]),
        "message_id": message.get("messageId", ""),
        "metadata": message.get("metadata") or {},
    }
