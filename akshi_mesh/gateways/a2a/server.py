"""Serve A2A 1.0 over JSON-RPC and HTTP+JSON, and A2A 0.3 over JSON-RPC.

    POST URL                        JSON-RPC; URL is /a2a/NODE/AGENT, trailing slash optional
    POST URL/message:send …         HTTP+JSON; see `_REST`
    GET URL/.well-known/agent-card.json

Everything except the agent card requires a token. A client sees only the tasks that it sent to that
agent; all others are reported as not found.
"""

import math
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import parse_qsl

import trio
from starlette.requests import Request
from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest, ControlError, DeniedForNow, NotFound
from akshi_mesh.api.operation import BRIEF_WAIT_S, Caller
from akshi_mesh.api.server import Api, parse_message
from akshi_mesh.features.client.push import Push
from akshi_mesh.features.task import operations
from akshi_mesh.features.task.operations import TaskEvent, TaskInfo, TaskState
from akshi_mesh.gateways.a2a import errors
from akshi_mesh.gateways.a2a.card import EXTENSIONS
from akshi_mesh.gateways.a2a.errors import A2AError
from akshi_mesh.gateways.a2a.events import EventWriter, cursor_of, message_of, task_of
from akshi_mesh.gateways.a2a.inline import Inliner
from akshi_mesh.gateways.a2a.large import LargeBodies
from akshi_mesh.gateways.a2a.messages import (
    SentMessage,
    push_of,
    read_history_length,
    read_id,
    read_list,
    read_push,
    read_sent,
)
from akshi_mesh.gateways.a2a.push import Pusher
from akshi_mesh.http.server import Stream, while_connected
from sandbox.formats.a2a import v0_3
from sandbox.formats.a2a.card import CARD_PATHS
from sandbox.formats.a2a.protocol import (
    METHODS,
    V0_3,
    V1_0,
    VERSION_HEADER,
    WRONG_SHAPE,
    Json,
    rpc_result,
)
from sandbox.pacing.keep_alive import COMMENT
from sandbox.pacing.spans import continuing

WAIT_S: Final = 3_600.0  # after this, a blocking call returns the unfinished task
CANCEL_S: Final = 2.0  # wait for a cancelled task to stop; its agent gets one second
MESSAGE_S: Final = 0.5  # wait for a plain Message before starting a stream with the Task
HISTORY_MAX: Final = 200  # the most messages that a node stores
EXTENSIONS_HEADER: Final = "a2a-extensions"
VERSIONS: Final = re.compile(r"(1\.0|0\.3)(\.\d{1,9})?")  # the patch version is ignored
MEDIA_TYPES: Final = {"application/json", "application/a2a+json", ""}
PARAMETERS_MAX: Final = 100
_REST: Final = {  # "ID" is a placeholder for any path parameter
    **{re.sub(r"{\w+}", "ID", route): method for method, (route, _) in METHODS.items()},
    "GET tasks/ID:subscribe": "SubscribeToTask",
}
_VERSION_HINT: Final = "for 1.0, send the header A2A-Version: 1.0"
_FLAGS: Final = {"includeArtifacts", "include_artifacts"}


Events = AsyncGenerator[tuple[str, Json]]  # (event ID, event)


@dataclass(eq=False, repr=False)
class A2AServer:
    """Handle A2A requests for all exposed agents."""

    api: Api
    find: Callable[[str], str | None]  # resolves `bob/reader` to `did:key:…/reader`, if it is known
    card: Callable[[str, Request], Response]  # responds to a request for an agent's card
    encoded: Callable[[object], bytes]  # encodes a value as JSON, with secrets redacted
    pusher: Pusher

    def __post_init__(self) -> None:
        self._bodies = LargeBodies(self.api)
        self._inliner = Inliner(self.api)

    def public(self, path: str, request: Request) -> Response | None:
        """Serve the agent card, which needs no token. Return None for any other path."""
        for card_path in CARD_PATHS:
            agent, slash, rest = path.partition(card_path)
            if slash and not rest.strip("/"):
                return self.card(agent.rstrip("/"), request)
        return None

    def well_known(self, agent: str, path: str, request: Request) -> Response | None:
        """Serve the card of `agent` at /.well-known, where clients look first."""
        return self.public(f"{agent}/.well-known/{path}", request)

    async def answer(self, caller: Caller, path: str, request: Request) -> Response:
        """Handle an authenticated client's A2A request, over JSON-RPC or HTTP+JSON.

        `path` starts with the target agent's address, NODE/AGENT.
        """
        node, _, rest = path.partition("/")
        agent, _, rest = rest.partition("/")
        target = self.find(f"{node}/{agent}")
        if target is None or not caller.may_send_to(target):
            return Response(status_code=404)
        if rest := rest.strip("/"):
            response = await self._rest(caller, target, rest, request)
        else:
            response = await self._rpc(caller, target, request)
        if wanted := request.headers.getlist(EXTENSIONS_HEADER):
            named = {uri.strip() for uri in ",".join(wanted).split(",")}
            if used := [uri for uri in EXTENSIONS if uri in named]:
                response.headers[EXTENSIONS_HEADER] = ",".join(used)
        return response

    async def _rpc(self, caller: Caller, target: str, request: Request) -> Response:
        request_id = None
        try:
            if request.method != "POST":
                return Response(status_code=405, headers={"allow": "POST"})
            body = await _read_object(self._bodies, caller, request)
            if not _is_request_id(body.get("id")):
                raise A2AError(errors.INVALID_REQUEST, "id: expected a string or a number")
            request_id = body.get("id")
            method, params = body.get("method"), body.get("params", {})
            if body.get("jsonrpc") != "2.0" or type(method) is not str:
                raise A2AError(errors.INVALID_REQUEST, "expected jsonrpc 2.0 and a method")
            if type(params) is not dict:
                raise A2AError(errors.INVALID_PARAMS, "params: expected an object")
            call = _Call(caller, target, params, request)
            is_mixed = False
            if call.version == V0_3:
                method, call.params, is_mixed = _from_0_3(method, params)
            found = await self._perform(method, call)
        except A2AError as error:
            return self._json(error.rpc(request_id))

        def encoded(result: Json) -> bytes:
            if call.version == V0_3:
                result = v0_3.old_result(method, result, is_mixed=is_mixed)
            return self.encoded(rpc_result(request_id, result))

        return await self._respond(caller, found, encoded, "application/json")

    async def _rest(self, caller: Caller, target: str, path: str, request: Request) -> Response:
        media = "application/a2a+json"
        if media not in request.headers.get("accept", "") + request.headers.get("content-type", ""):
            media = "application/json"
        try:
            method, params = _method_of(request.method, path)
            if request.method in {"GET", "DELETE"}:
                params = {**_parameters(request), **params}
            else:
                params = {**await _read_object(self._bodies, caller, request), **params}
            call = _Call(caller, target, params, request)
            if call.version == V0_3:
                raise A2AError(
                    errors.VERSION, f"A2A 0.3 is only supported over JSON-RPC; {_VERSION_HINT}"
                )
            found = await self._perform(method, call)
        except A2AError as error:
            return self._json(error.rest(), status=error.kind.http_status, media=media)
        return await self._respond(caller, found, self.encoded, media)

    async def _respond(
        self, caller: Caller, found: Json | Events, encoded: Callable[[Json], bytes], media: str
    ) -> Response:
        """Send a result, or server-sent events with IDs that let the client resume the stream."""
        if isinstance(found, dict):
            body = await self._inliner.encode(caller, found, encoded, is_event=False)
            return Response(body, media_type=media)

        async def pieces() -> AsyncGenerator[bytes]:
            async with aclosing(found):
                async for cursor, event in found:
                    name = f"id: {cursor}\n".encode() if cursor else b""
                    data = await self._inliner.encode(caller, event, encoded, is_event=True)
                    yield name + b"data: " + data + b"\n\n"

        return Stream(pieces(), "text/event-stream", quiet=COMMENT)

    async def _perform(self, method: str, call: _Call) -> Json | Events:
        """Dispatch one A2A method, converting node errors to A2AError."""
        perform = _METHODS.get(method)
        if perform is None:
            raise A2AError(errors.NO_METHOD, f"unknown method {method[:80]!r}")
        try:
            found: Json | Events = await perform(self, call)
        except NotFound as unknown:
            raise A2AError(errors.TASK_NOT_FOUND, str(unknown)) from unknown
        except DeniedForNow as refused:
            raise A2AError(errors.UNAVAILABLE, str(refused)) from refused
        except ControlError as refused:
            raise A2AError(errors.INVALID_PARAMS, str(refused)) from refused
        except RecursionError as deep:  # the nesting was shallow enough to parse, but not to encode
            raise A2AError(errors.INVALID_PARAMS, "the request is nested too deeply") from deep
        return found

    async def _submit(self, call: _Call, sent: SentMessage, *, wait_s: float = 0.0) -> TaskInfo:
        """Submit a client's message as a new task or a reply to an existing one.

        Return the task.
        """
        if sent.push is not None:
            self.pusher.check(read_push(sent.push, ""))
        wait_s = wait_s if sent.waits and sent.push is None else 0.0
        if sent.task_id:
            task = await self._reply(call, sent, wait_s=wait_s)
        else:
            with continuing(sent.traceparent):
                task = await self.api.call(
                    call.caller,
                    operations.send,
                    call.target,
                    parts=sent.parts,
                    context_id=sent.context_id,
                    message_id=sent.key,
                    given_id=sent.message_id,
                    metadata=sent.metadata,
                    reference_task_ids=sent.references,
                    wait_s=wait_s,
                )
        if sent.push is not None:
            self.pusher.add(call.caller, read_push(sent.push, task["id"], call.version))
        return task

    async def _reply(self, call: _Call, sent: SentMessage, *, wait_s: float) -> TaskInfo:
        task = await self._own(call, sent.task_id)
        try:
            if sent.context_id not in {None, task["context_id"]}:
                raise BadRequest("message.contextId: does not match the task's context")
            return await self.api.call(
                call.caller,
                operations.reply,
                task["id"],
                parts=sent.parts,
                message_id=sent.message_id,
                question_id=sent.question_id,
                metadata=sent.metadata,
                wait_s=wait_s,
            )
        # Check the state only after a failure: a duplicate reply succeeds in any state.
        except ControlError as refused:
            if task["question"] is not None or isinstance(refused, DeniedForNow):
                raise
            why = "has ended" if task["final"] else "is not waiting for a reply"
            remedy = "send a message without taskId"
            raise A2AError(errors.UNSUPPORTED, f"the task {why}; {remedy}") from refused

    async def _send(self, call: _Call) -> Json:
        sent = read_sent(call.params)
        task = await self._submit(call, sent, wait_s=BRIEF_WAIT_S)
        if sent.waits and not _is_final_or_waiting(task):
            async with while_connected(call.request):
                task = await self.api.call(call.caller, operations.wait, task["id"], wait_s=WAIT_S)
        if not sent.task_id and (message := message_of(task)):
            return {"message": message}
        return {"task": await self._with_history(call, task, sent.history_length)}

    async def _stream(self, call: _Call) -> Events:
        sent = read_sent(call.params)
        task = await self._submit(call, sent)
        message = None if sent.task_id else await self._quick_message(call, task)
        if message is not None:
            return _only({"message": message})
        return await self._events(call, task, sent.history_length, ends_at_question=True)

    async def _quick_message(self, call: _Call, task: TaskInfo) -> Json | None:
        """Wait briefly for `task` to finish, and return its result as an A2A Message.

        Return None if the client needs a full A2A Task instead, for example because the agent is
        slow, reports progress or asks a question.
        """
        if _is_final_or_waiting(task):
            return message_of(task)
        steps: Any = await self.api.call(call.caller, operations.watch, task["id"], pieces=True)
        async with aclosing(steps):
            with trio.move_on_after(MESSAGE_S):
                async for step in steps:
                    if step.event["task"] is not None:
                        return message_of(step.event["task"])
                    if step.event["text"] or step.event["piece"] or step.event["question"]:
                        break
        return None

    async def _subscribe(self, call: _Call) -> Events:
        task = await self._own(call, read_id(call.params))
        if task["final"] and "last-event-id" not in call.request.headers:
            raise A2AError(errors.UNSUPPORTED, "the task has ended; read it with GetTask")
        return await self._events(call, task, 0, ends_at_question=call.version == V0_3)

    async def _events(
        self, call: _Call, task: TaskInfo, history_length: int | None, *, ends_at_question: bool
    ) -> Events:
        after = call.request.headers.get("last-event-id", "")
        seen = cursor_of(after or ("0" if task["state"] == TaskState.SUBMITTED else ""))
        first = None if after else {"task": await self._with_history(call, task, history_length)}
        steps: Any = await self.api.call(
            call.caller, operations.watch, task["id"], after=seen, pieces=True
        )

        async def events() -> Events:
            async with aclosing(steps):
                if first is not None:
                    yield "", first
                    if task["final"] or (ends_at_question and task["question"]):
                        return
                writer = EventWriter(task, after=after)
                is_known = first is not None
                async for step in steps:
                    if not (is_known and _is_redundant(step.event, task)):
                        for event in writer.events(step):
                            yield event
                    is_known = is_known and bool(step.event["piece"])
                    if ends_at_question and step.event["question"]:
                        return

        return events()

    async def _get(self, call: _Call) -> Json:
        length = read_history_length(call.params)
        task = await self._own(call, read_id(call.params))
        return await self._with_history(call, task, HISTORY_MAX if length is None else length)

    async def _with_history(self, call: _Call, info: TaskInfo, length: int | None) -> Json:
        """Return the A2A Task with its last `length` messages, excluding the final result."""
        task = task_of(info)
        if not length:
            return task
        turns = await self.api.call(
            call.caller, operations.turns, call.target, info["context_id"], task_id=info["id"]
        )
        history = [turn["message"] for turn in turns if turn["kind"] != "answer"]
        return task | {"history": history[-length:]} if history else task

    async def _own(self, call: _Call, task_id: str) -> TaskInfo:
        """Fetch a task. Raise unless the caller sent it to the agent in the request's URL."""
        task: TaskInfo = await self.api.call(call.caller, operations.get, task_id)
        if f"{task['pool'] or task['peer']}/{task['agent']}" != call.target:
            raise A2AError(errors.TASK_NOT_FOUND, f"task {task_id[:80]!r} not found for this agent")
        return task

    async def _list(self, call: _Call) -> Json:
        wanted = read_list(call.params)
        page = await self.api.call(
            call.caller,
            operations.own,
            call.target,
            context_id=wanted.context_id,
            state=wanted.state,
            since_ms=wanted.since_ms,
            after=wanted.after,
            limit=wanted.limit,
        )
        tasks = [await self._with_history(call, info, wanted.history_length) for info in page.tasks]
        for task in tasks:
            if wanted.has_artifacts:
                task.setdefault("artifacts", [])
            else:
                task.pop("artifacts", None)
        return {
            "tasks": tasks,
            "nextPageToken": page.after,
            "pageSize": wanted.limit,
            "totalSize": page.total,
        }

    async def _cancel(self, call: _Call) -> Json:
        task = await self._own(call, read_id(call.params))
        if task["final"]:
            raise A2AError(
                errors.TASK_NOT_CANCELABLE, "the task has ended, so it cannot be cancelled"
            )
        await self.api.call(call.caller, operations.cancel, task["id"])
        # `wait` would return immediately if the task has an open question, so use `watch`.
        steps: Any = await self.api.call(call.caller, operations.watch, task["id"])
        async with aclosing(steps):
            with trio.move_on_after(CANCEL_S):
                async for _ in steps:
                    pass
        return task_of(await self.api.call(call.caller, operations.get, task["id"]))

    async def _extended_card(self, call: _Call) -> Json:  # noqa: ARG002 - interface
        raise A2AError(errors.UNSUPPORTED, "there is no extended agent card; use the public card")

    async def _add_push(self, call: _Call) -> Json:
        task = await self._own(call, read_id(call.params, "taskId"))
        push = read_push(call.params, task["id"], call.version)
        self.pusher.add(call.caller, push)  # a finished task sends its result immediately
        return push_of(push)

    async def _pushes(self, call: _Call) -> list[Push]:
        task = await self._own(call, read_id(call.params, "taskId"))
        return self.pusher.of_task(call.caller, task["id"])

    async def _list_pushes(self, call: _Call) -> Json:
        return {
            "configs": [push_of(push) for push in await self._pushes(call)],
            "nextPageToken": "",
        }

    async def _get_push(self, call: _Call) -> Json:
        is_any = call.version == V0_3 and call.params["id"] is None  # the ID is optional in 0.3
        wanted = "" if is_any else read_id(call.params)
        for push in await self._pushes(call):
            if is_any or push.id == wanted:
                return push_of(push)
        raise A2AError(errors.TASK_NOT_FOUND, f"push notification config {wanted[:80]!r} not found")

    async def _drop_push(self, call: _Call) -> Json:
        wanted = read_id(call.params)
        for push in await self._pushes(call):
            if push.id == wanted:
                self.pusher.drop(call.caller, push)
        return {}

    def _json(
        self,
        value: object,
        *,
        status: int = 200,
        media: str = "application/json",
    ) -> Response:
        return Response(self.encoded(value), status, media_type=media)


class _Call:
    """One A2A method call. Raises A2AError if the requested version is not supported."""

    __slots__ = ("caller", "params", "request", "target", "version")

    def __init__(self, caller: Caller, target: str, params: Json, request: Request) -> None:
        self.caller = caller
        self.target = target
        self.params = params
        self.request = request
        asked = request.headers.get(VERSION_HEADER, "") or _asked_version(request) or V0_3
        if (known := VERSIONS.fullmatch(asked)) is None:
            why = f"this agent supports A2A {V1_0} and {V0_3}, not {asked[:20]}"
            raise A2AError(errors.VERSION, why)
        self.version = known[1]


_METHODS: Final[Mapping[str, Callable[[A2AServer, _Call], Awaitable[Any]]]] = {
    "SendMessage": A2AServer._send,
    "SendStreamingMessage": A2AServer._stream,
    "GetTask": A2AServer._get,
    "ListTasks": A2AServer._list,
    "CancelTask": A2AServer._cancel,
    "SubscribeToTask": A2AServer._subscribe,
    "GetExtendedAgentCard": A2AServer._extended_card,
    "CreateTaskPushNotificationConfig": A2AServer._add_push,
    "GetTaskPushNotificationConfig": A2AServer._get_push,
    "ListTaskPushNotificationConfigs": A2AServer._list_pushes,
    "DeleteTaskPushNotificationConfig": A2AServer._drop_push,
}


def _from_0_3(method: str, params: Json) -> tuple[str, Json, bool]:
    """Convert an A2A 0.3 request to 1.0, or raise A2AError if it is invalid.

    Returns the method, its parameters, and whether the client mixes the two versions.
    """
    if method in METHODS:
        raise A2AError(errors.VERSION, f"{method} is not an A2A 0.3 method; {_VERSION_HINT}")
    if method not in v0_3.NEW_METHODS:
        raise A2AError(errors.NO_METHOD, f"unknown method {method[:80]!r}")
    method = v0_3.NEW_METHODS[method]
    try:
        return method, v0_3.new_params(method, params), v0_3.is_mixed(params)
    except (*WRONG_SHAPE, RecursionError) as wrong:
        why = f"invalid for A2A 0.3 ({wrong!r:.80})"
        raise A2AError(errors.INVALID_PARAMS, why, field="params") from wrong


def _is_request_id(value: object) -> bool:
    if type(value) is float:
        return math.isfinite(value)
    return value is None or type(value) in {str, int}


def _is_final_or_waiting(task: TaskInfo) -> bool:
    """Return whether the task has finished or is waiting for a reply from its client."""
    return task["final"] or task["question"] is not None


def _is_redundant(event: TaskEvent, task: TaskInfo) -> bool:
    is_same = (event["state"], event["question"]) == (task["state"], task["question"])
    return is_same and not event["piece"] and bool(event["question"] or not event["text"])


async def _only(event: Json) -> Events:
    yield "", event


def _method_of(verb: str, path: str) -> tuple[str, Json]:
    """Map an HTTP+JSON route to its A2A method and path parameters."""
    params: Json = {}
    if path.startswith("tasks/"):
        rest = path.removeprefix("tasks/")
        task_id = rest.partition("/")[0].partition(":")[0]
        params = {"id": task_id}
        path = f"tasks/ID{rest[len(task_id) :]}"
        before, slash, push_id = path.partition("/pushNotificationConfigs/")
        if slash:
            params = {"taskId": task_id, "id": push_id}
            path = f"{before}{slash}ID"
        elif path.endswith("/pushNotificationConfigs"):
            params = {"taskId": task_id}
    method = _REST.get(f"{verb} {path}")
    if method is not None:
        return method, params
    raise A2AError(errors.NO_METHOD, f"no such path: {verb} {path[:80]}")


async def _read_object(bodies: LargeBodies, caller: Caller, request: Request) -> Json:
    """Parse the request body as a JSON object, or raise A2AError."""
    media = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    if media not in MEDIA_TYPES:
        raise A2AError(
            errors.CONTENT_TYPE, "expected application/json as the request's Content-Type"
        )
    try:
        body = parse_message(await bodies.read(caller, request))
    except ControlError as malformed:
        raise A2AError(errors.NOT_JSON, str(malformed)) from malformed
    if type(body) is not dict:
        raise A2AError(errors.INVALID_REQUEST, "expected one json object as the request body")
    return body


def _parameters(request: Request) -> Json:
    """Parse the query string, raising A2AError if it has too many parameters.

    An invalid boolean is left as a string, which later validation rejects.
    """
    found: Json = {}
    try:
        pairs = parse_qsl(request.scope["query_string"].decode(), max_num_fields=PARAMETERS_MAX)
    except ValueError as malformed:
        raise A2AError(
            errors.INVALID_REQUEST, "too many parameters in the query string"
        ) from malformed
    for key, text in pairs:
        found[key] = text
        if key in _FLAGS and text in {"true", "false"}:
            found[key] = text == "true"
    return found


def _asked_version(request: Request) -> str:
    """Return the A2A version from the query string, or an empty string."""
    if not request.scope["query_string"]:
        return ""
    found = (text for key, text in _parameters(request).items() if key.lower() == VERSION_HEADER)
    return str(next(found, ""))
