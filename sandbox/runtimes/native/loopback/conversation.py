"""HTTP endpoints through which a native agent talks to the sender of its task.

GET  /task/current      the task, with its context and metadata
GET  /task/history      the earlier messages in its conversation
POST /task/ask          {"text": "..."} or {"parts": [...]}; returns the reply,
                        or null after "timeout_ms"
POST /task/write        {"text": "..."}; streams text to the sender
POST /task/progress     {"text": "..."}
POST /task/step         records a coding agent's step; returns {"number": N}
GET  /task/last-prompt  why a coding agent's last model request failed
"""

import json
from typing import Final

from sandbox.errors import ActFailed, FaultCode, MalformedInput
from sandbox.formats import json_cbor
from sandbox.models.protocol import body_of, table_of
from sandbox.runtimes.native.loopback.calls import TASK_HEADER, HostCalls
from sandbox.runtimes.native.loopback.json_responses import json_response
from sandbox.runtimes.native.loopback.server import WebRequest, WebResponse
from sandbox.runtimes.native.loopback.task_finder import TaskFinder
from sandbox.runtimes.native.loopback.tasks import Message, ProgramTask, name_in, text_of

PREFIX: Final = "/task/"
HISTORY_LENGTH: Final = 100
_WRITTEN_CHARS_MAX: Final = 8 << 10  # fits in one call, even at 4 bytes per character


async def converse(request: WebRequest, finder: TaskFinder) -> WebResponse:
    """Handle an agent's HTTP request about its task, such as to read history or ask a question.

    Raises MalformedInput, ActFailed.
    """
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
        case "GET", "refused-downloads":
            return json_response(task.refused_downloads.reasons)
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
            raise MalformedInput(
                "unknown request under /task; expected GET current or history, or POST ask, "
                "write or progress"
            )
    return json_response({})


async def ask(calls: HostCalls, parts: object) -> Message:
    """Ask the task's sender a question, and return the reply. Raises ActFailed."""
    return dict(json.loads(await calls.call("task.ask", json_cbor.dumps(parts))))


async def write(calls: HostCalls, text: str) -> None:
    """Stream text to the task's sender. Raises ActFailed."""
    for start in range(0, len(text), _WRITTEN_CHARS_MAX):
        await calls.call("task.write", text[start : start + _WRITTEN_CHARS_MAX])


async def _task_of(request: WebRequest, finder: TaskFinder) -> ProgramTask:
    """Return the task named in the request's header, or else the only running task.

    If several could be meant, raise MalformedInput, as a guess could leak text between tasks.
    """
    name, _ = name_in(request)
    if name:
        if task := finder.named_in(request):
            return task
        raise ActFailed(FaultCode.CANCELLED, "the task of this request has ended")
    task, *others = await finder.wait_candidates()
    if others:
        raise MalformedInput(
            f"several tasks are running, so pass the task id in the header {TASK_HEADER}"
        )
    return task


def _text_in(request: WebRequest) -> str:
    text = table_of(body_of(request.body), "body").get("text")
    if not isinstance(text, str):
        raise MalformedInput('expected {"text": "..."} as the request body')
    return text.encode(errors="replace").decode()


def _described(message: Message) -> Message:
    return {
        "role": "agent" if message.get("role") == "ROLE_AGENT" else "user",
        "parts": message["parts"],
        "text": text_of(message["parts"]),
        "message_id": message.get("messageId", ""),
        "metadata": message.get("metadata") or {},
    }
