"""Present other agents to a native agent as A2A servers, backed by the `a2a` capability.

The endpoints accept JSON-RPC for A2A 1.0 and 0.3, distinguished by the method name. Each message
starts a new task.
"""

import json
from typing import Final

from sandbox.capabilities.a2a import WAIT_MS_MAX
from sandbox.errors import ActFailed, MalformedInput
from sandbox.formats import json_cbor
from sandbox.formats.a2a import v0_3
from sandbox.formats.a2a.protocol import RPC, V0_3, V1_0, WORKING, WRONG_SHAPE, rpc_result
from sandbox.formats.mcp import BAD_PARAMS, REFUSED, Json, RpcError, program_info
from sandbox.models.protocol import body_of, table_of
from sandbox.runtimes.native.loopback.calls import HostCalls
from sandbox.runtimes.native.loopback.json_responses import json_response
from sandbox.runtimes.native.loopback.server import WebRequest, WebResponse

_UNSUPPORTED: Final = -32004
_MODES: Final = ("text/plain", "application/json")


def card_of(target: str, url: str) -> Json:
    """Return a generic agent card for `target`, which does not reveal whether the agent exists."""
    about = {"name": target, "description": f"The agent {target} of an Akshi mesh"}
    card = {
        **about,
        "version": program_info()["version"],
        "supportedInterfaces": [
            {"url": url, "protocolBinding": RPC, "protocolVersion": version}
            for version in (V1_0, V0_3)
        ],
        "capabilities": {"streaming": False},
        "defaultInputModes": _MODES,
        "defaultOutputModes": _MODES,
        "skills": [{"id": "task", **about, "tags": ["akshi"]}],
    }
    return v0_3.with_old_fields(card, url)


async def ask_peer(request: WebRequest, calls: HostCalls, target: str) -> WebResponse:
    """Handle an A2A JSON-RPC request that a sandboxed agent addresses to the agent `target`.

    Raises MalformedInput if the body is not a JSON object.
    """
    message = table_of(body_of(request.body), "body")
    try:
        params = table_of(message.get("params"), "params")
        method = str(message.get("method"))
        if new := v0_3.NEW_METHODS.get(method):
            found = await _perform(new, _new_params(new, params), calls, target)
            result = v0_3.old_result(new, found)
        else:
            result = await _perform(method, params, calls, target)
        return json_response(rpc_result(message.get("id"), result))
    except MalformedInput as malformed:
        error = RpcError(BAD_PARAMS, malformed.why)
    except ActFailed as refused:
        error = RpcError(REFUSED, f"akshi: {refused.fault.why}")
    except RpcError as unsupported:
        error = unsupported
    return json_response(error.answer(message.get("id")))


def _new_params(method: str, params: Json) -> Json:
    try:
        return v0_3.new_params(method, params)
    except WRONG_SHAPE as wrong:
        raise MalformedInput(f"params: not valid for A2A 0.3 ({wrong!r:.80})") from wrong


async def _perform(method: str, params: Json, calls: HostCalls, target: str) -> Json:
    match method, params.get("id"):
        case "SendMessage", _:
            message = table_of(params.get("message"), "message")
            wanted = table_of(params.get("configuration") or {}, "configuration")
            if message.get("taskId"):
                raise RpcError(
                    _UNSUPPORTED, "follow-up messages to a task are not supported; leave out taskId"
                )
            id = await calls.call("a2a.send", target, json_cbor.dumps(message.get("parts")))
            wait_ms = 0 if wanted.get("returnImmediately") else WAIT_MS_MAX
            return {"task": await _task(id, calls, wait_ms)}
        case "GetTask", str(id):
            return await _task(id, calls, 0)
        case "CancelTask", str(id):
            await calls.call("a2a.cancel", id)
            return await _task(id, calls, 0)
    raise RpcError(
        _UNSUPPORTED,
        "unsupported A2A request; expected SendMessage, or GetTask or CancelTask with an id",
    )


async def _task(id: str, calls: HostCalls, wait_ms: int) -> Json:
    ended = json.loads(await calls.call("a2a.wait", json_cbor.dumps([id]), wait_ms))
    return {"id": id, "contextId": id, "status": {"state": WORKING}, **(ended or {})}
