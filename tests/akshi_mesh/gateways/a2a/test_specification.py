"""Every server MUST in A2A 1.0, and the test that covers it, over both bindings.

A2A's compatibility kit (a2aproject/a2a-tck) is not in any package registry, so `MUSTS` lists its
requirements under its ids, in our own words. The last test fails if one is not covered.
"""

import json
import re
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import httpx
import pytest
from a2a.types import a2a_pb2 as a2a
from google.protobuf.json_format import ParseDict

from akshi_mesh.gateways.a2a.card import MESH
from akshi_mesh.gateways.a2a.messages import ROLES, STATES
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

Json = dict[str, Any]

MUSTS: Final = {
    "CORE-SEND-001": "a message is answered with a task or a message",
    "CORE-SEND-002": "a task that has ended takes no message",
    "CORE-SEND-003": "a part of an unsupported media type is refused; agents take all types",
    "CORE-STREAM-001": "SendStreamingMessage opens a stream",
    "CORE-STREAM-002": "a stream with a message has nothing else",
    "CORE-STREAM-003": "the stream begins with the task and ends with it",
    "CORE-GET-001": "GetTask returns the state of a task",
    "CORE-GET-002": "GetTask of an unknown task: TaskNotFoundError",
    "CORE-LIST-001": "ListTasks has only tasks of the client",
    "CORE-LIST-002": "pages continue at a cursor",
    "CORE-LIST-003": "the last updated task is the first",
    "CORE-LIST-004": "the last page has an empty nextPageToken",
    "CORE-LIST-005": "artifacts are omitted unless requested",
    "CORE-CANCEL-001": "CancelTask returns the changed task",
    "CORE-CANCEL-002": "CancelTask of an ended task: TaskNotCancelableError",
    "CORE-CANCEL-003": "CancelTask of an unknown task: TaskNotFoundError",
    "CORE-BLOCK-001": "a send waits until the task has ended",
    "CORE-BLOCK-002": "a send with returnImmediately does not wait",
    "CORE-ERR-001": "errors have a code and a message",
    "CORE-ERR-002": "parameters are checked first",
    "CORE-CAP-003": "GetExtendedAgentCard without that capability: UnsupportedOperationError",
    "CORE-MULTI-001a": "a new contextId is in the answer",
    "CORE-MULTI-002a": "the contextId of a client is kept",
    "CORE-MULTI-003": "each task has an id of its own",
    "CORE-MULTI-004": "a message to an unknown task: TaskNotFoundError",
    "CORE-MULTI-005": "a message with only a taskId gets the context of that task",
    "CORE-MULTI-006": "a message whose contextId is not the task's is refused",
    "CORE-HIST-002": "history is limited to historyLength",
    "CARD-DISC-001": "there is a card",
    "CARD-PROTO-001": "the card declares the protocols",
    "CARD-PROTO-002": "each interface has its binding and URL",
    "CARD-STRUCT-001": "the card has all required fields",
    "CARD-SIGN-001": "the signed card is canonical (RFC 8785)",
    "CARD-SIGN-002": "signatures are not signed",
    "CARD-SIGN-003": "a signature names its algorithm and key",
    "JSONRPC-FMT-001": "answers are JSON-RPC 2.0",
    "JSONRPC-FMT-002": "the content type is application/json",
    "JSONRPC-SVC-001": "methods are named as in the specification",
    "JSONRPC-SVC-002": "service parameters are headers",
    "JSONRPC-ERR-001": "errors use the JSON-RPC format",
    "JSONRPC-ERR-002": "errors of A2A have codes from -32001 to -32099",
    "JSONRPC-SSE-001": "a stream has a JSON-RPC answer in each event",
    "JSONRPC-SSE-002": "each error has its code",
    "HTTP_JSON-URL-001": "paths are as in the specification",
    "HTTP_JSON-URL-002": "HTTP methods are as in the specification",
    "HTTP_JSON-SVC-001": "the type is application/json",
    "HTTP_JSON-SVC-002": "service parameters are headers",
    "HTTP_JSON-QP-001": "parameters of a query are in camelCase",
    "HTTP_JSON-ERR-001": "errors have the form of AIP-193",
    "HTTP_JSON-ERR-002": "errors have an ErrorInfo",
    "HTTP_JSON-STATUS-001": "each error has its status",
    "HTTP_JSON-SSE-001": "a stream has a StreamResponse in each event",
    "DM-TASK-001": "a task has id, contextId and status",
    "DM-TASK-002": "its state is one of the specification",
    "DM-MSG-001": "a message has role, parts and messageId",
    "DM-MSG-002": "its role is user or agent",
    "DM-PART-001": "a part has exactly one content",
    "DM-ART-001": "an artifact has artifactId and parts",
    "DM-STATUS-001": "a status has a state",
    "DM-SERIAL-001": "fields are in camelCase",
    "DM-SERIAL-002": "enums are written by name",
    "DM-SERIAL-003": "times are ISO 8601 in UTC and end with Z",
    "DM-SERIAL-004": "required fields are there",
    "PUSH-CREATE-001": "a client can create a push configuration",
    "PUSH-CREATE-002": "the configuration is kept until the task ends",
    "PUSH-GET-001": "a client can read its configuration",
    "PUSH-GET-002": "an unknown configuration is an error",
    "PUSH-LIST-001": "a client can list a task's configurations",
    "PUSH-DEL-001": "a client can delete a configuration",
    "PUSH-DEL-002": "deletion is idempotent",
    "PUSH-DELIVER-001": "notifications carry the client's credentials",
    "PUSH-DELIVER-002": "notifications are delivered at least once",
    "PUSH-DELIVER-003": "a notification is a StreamResponse",
    "STREAM-ORDER-001": "events keep their order",
    "STREAM-ORDER-002": "all streams of a task get them",
    "STREAM-ORDER-003": "all streams get events in the same order",
    "STREAM-ORDER-004": "a closed stream ends no other",
    "STREAM-SUB-001": "a subscription begins with the task",
    "STREAM-SUB-002": "a subscription ends when the task does",
    "STREAM-SUB-003": "SubscribeToTask of an ended task: UnsupportedOperationError",
    "STREAM-SUB-004": "SubscribeToTask of an unknown task: TaskNotFoundError",
    "VER-SERVER-001": "a request is answered in its version",
    "VER-SERVER-002": "another version: VersionNotSupportedError",
    "VER-SERVER-003": "a missing version means 0.3",
    "VER-CLIENT-002": "patch versions change nothing",
    "AUTH-SERVER-002": "each request is authenticated",
    "AUTH-SCOPE-001": "each operation is authorised",
    "AUTH-SCOPE-002": "results are limited to the client's own",
    "AUTH-SCOPE-003": "forbidden resources look like missing ones",
    "BIND-EQUIV-001": "both bindings have all operations",
    "BIND-EQUIV-002": "both bindings give the same results",
    "BIND-EQUIV-003": "both bindings give the same errors",
    "BIND-EQUIV-004": "both bindings use the same authentication",
    "BIND-FIELD-001": "the card declares both",
}
NOT_OURS: Final = {
    "CORE-CAP-001": "all agents have push notifications",
    "CORE-CAP-002": "all agents stream",
    "CORE-CAP-004": "no extension is required",
    "CARD-EXT-001": "there is no extended card",
    "CARD-EXT-002": "there is no extended card",
    "CARD-SIGN-004": "for clients",
    "VER-CLIENT-001": "for clients",
    "AUTH-TLS-001": "for whoever runs the node: docs/howto/connections.md",
    "GRPC-*": "the card declares no gRPC",
}
COVERED_BY: Final[dict[str, str]] = {}

# The error table in section 5.4: the JSON-RPC code and the HTTP status.
ERRORS: Final = {
    "TASK_NOT_FOUND": (-32001, 404),
    "TASK_NOT_CANCELABLE": (-32002, 400),
    "UNSUPPORTED_OPERATION": (-32004, 400),
    "CONTENT_TYPE_NOT_SUPPORTED": (-32005, 415),  # only for a body's content type (RFC 9110)
    "VERSION_NOT_SUPPORTED": (-32009, 400),
    "INVALID_PARAMS": (-32602, 400),
    "METHOD_NOT_FOUND": (-32601, 404),
}
PATHS: Final = {  # section 5.3
    "SendMessage": "POST /message:send",
    "SendStreamingMessage": "POST /message:stream",
    "GetTask": "GET /tasks/{id}",
    "ListTasks": "GET /tasks",
    "CancelTask": "POST /tasks/{id}:cancel",
    "SubscribeToTask": "POST /tasks/{id}:subscribe",
    "CreateTaskPushNotificationConfig": "POST /tasks/{taskId}/pushNotificationConfigs",
    "GetTaskPushNotificationConfig": "GET /tasks/{taskId}/pushNotificationConfigs/{id}",
    "ListTaskPushNotificationConfigs": "GET /tasks/{taskId}/pushNotificationConfigs",
    "DeleteTaskPushNotificationConfig": "DELETE /tasks/{taskId}/pushNotificationConfigs/{id}",
    "GetExtendedAgentCard": "GET /extendedAgentCard",
}
SLOW: Final = """
import akshi

def answer(task):
    if not task.text:
        return task.parts
    if task.text == "fail":
        raise akshi.GiveUp("as you wish")
    if task.text == "message":
        return akshi.Message("plain")
    if task.text == "ask":
        task.write("one ")
        reply = task.ask("Which?")
        task.write("two ")
        return f"one two {reply.text}"
    if task.text == "count":
        for number in range(3):
            akshi.task.progress(str(number))
            akshi.task.wait(150)
    akshi.task.wait(600_000)
"""
UNKNOWN: Final = "0" * 64
TIME: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z")


def covers[TestT: Callable[..., object]](*names: str) -> Callable[[TestT], TestT]:
    """Declare which requirements a test covers."""

    def mark(test: TestT) -> TestT:
        COVERED_BY.update(dict.fromkeys(names, test.__name__))
        return test

    return mark


class Refused(Exception):
    """An error response, with its machine-readable `reason` and invalid `fields`."""

    def __init__(self, reason: str, fields: list[str]) -> None:
        super().__init__(reason)
        self.reason = reason
        self.fields = fields


@dataclass(frozen=True, slots=True)
class Asking:
    """Calls one agent over one binding, and checks the format of each response."""

    http: httpx.Client
    url: str
    binding: str

    def __call__(self, method: str, params: Json | None = None, **headers: str) -> Json:
        """Return the result of an operation, or raise Refused."""
        verb, url, body = self._written(method, params or {})
        reply = self.http.request(verb, url, json=body, headers=named(headers))
        assert reply.headers["content-type"] == "application/json"
        return self._read(reply.json(), reply.status_code)

    @contextmanager
    def stream(self, method: str, params: Json, **headers: str) -> Iterator[Iterator[Json]]:
        """Yield the events of a stream, or raise Refused."""
        verb, url, body = self._written(method, params)
        with self.http.stream(verb, url, json=body, headers=named(headers)) as reply:
            if reply.headers["content-type"] == "application/json":
                self._read(json.loads(reply.read()), reply.status_code)
            assert reply.headers["content-type"].startswith("text/event-stream")
            lines = (line for line in reply.iter_lines() if line.startswith("data: "))
            yield (self._read(json.loads(line[len("data: ") :]), 200) for line in lines)

    def _written(self, method: str, params: Json) -> tuple[str, str, Json | None]:
        if self.binding == "JSONRPC":
            return "POST", self.url, {"jsonrpc": "2.0", "id": 7, "method": method, "params": params}
        verb, _, path = PATHS[method].partition(" ")
        left = {key: value for key, value in params.items() if f"{{{key}}}" not in path}
        url = self.url + path.format(**params)
        if verb == "POST":
            return verb, url, left
        return verb, str(httpx.URL(url, params=left)) if left else url, None

    def _read(self, answer: Json, status: int) -> Json:
        is_rpc = self.binding == "JSONRPC"
        if is_rpc:
            assert (status, answer["jsonrpc"], answer["id"]) == (200, "2.0", 7)
        error = answer.get("error")
        if error is None:
            result: Json = answer["result"] if is_rpc else answer
            return result
        info, *more = error["data" if is_rpc else "details"]
        assert info["@type"] == "type.googleapis.com/google.rpc.ErrorInfo"
        assert info["domain"] == "a2a-protocol.org"
        code, http_status = ERRORS[info["reason"]]
        assert error["code"] == (code if is_rpc else http_status)
        assert is_rpc or status == http_status
        assert error["message"]
        assert all(
            detail["@type"] == "type.googleapis.com/google.rpc.BadRequest" for detail in more
        )
        fields = [wrong["field"] for detail in more for wrong in detail["fieldViolations"]]
        raise Refused(info["reason"], fields)


anonymous_get = partial(httpx.get, timeout=world.WAIT_S)


def named(headers: dict[str, str]) -> dict[str, str]:
    return {name.replace("_", "-"): value for name, value in headers.items()}


def message(text: str, **more: Any) -> Json:
    fields = {"messageId": str(uuid.uuid4()), "role": "ROLE_USER", "parts": [{"text": text}]}
    return {"message": fields | more}


def refused(asking: Callable[[], object]) -> str:
    """Return the reason why an operation is refused."""
    with pytest.raises(Refused) as caught:
        asking()
    return caught.value.reason


@pytest.fixture(scope="module")
def urls() -> Iterator[tuple[str, str, httpx.Client]]:
    """The URLs of two agents on a node, and a client that can use them through another node."""
    limits = "wall_clock_s = 3600\nworkers = 2"
    with world.directory() as parent:
        source = parent / "slow.py"
        source.write_text(SLOW)
        agents = world.agent("echo", "echo") + world.agent("slow", source, limits=limits)
        config = '[clients]\nport = 0\npush = ["private http://127.0.0.1:9"]\ncard = "ada/echo"\n'
        ada, node = world.node(parent, "ada", agents), world.node(parent, "bob", config)
        with world.running(ada, node):
            ada.trust(node, "a2a:*", address=False)
            node.trust(ada)
            allow = ("--allow", "a2a:ada/echo", "--allow", "a2a:ada/slow")
            (added,) = node.must("client", "add", "kit", *allow, "--json").objects
            echo, slow = added["client"]["urls"]
            headers = {"authorization": f"Bearer {added['token']}", "a2a-version": "1.0"}
            with httpx.Client(headers=headers, timeout=world.WAIT_S) as http:
                yield echo, slow, http


@pytest.fixture(params=["JSONRPC", "HTTP+JSON"])
def binding(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def echo(urls: tuple[str, str, httpx.Client], binding: str) -> Asking:
    return Asking(urls[2], urls[0], binding)


@pytest.fixture
def slow(urls: tuple[str, str, httpx.Client], binding: str) -> Asking:
    return Asking(urls[2], urls[1], binding)


@covers("CORE-SEND-001", "CORE-BLOCK-001", "CORE-MULTI-001a", "CORE-MULTI-002a", "CORE-MULTI-003")
@covers("DM-TASK-001", "DM-TASK-002", "DM-ART-001", "DM-STATUS-001", "DM-PART-001")
@covers("DM-SERIAL-001", "DM-SERIAL-002", "DM-SERIAL-003", "DM-SERIAL-004", "CORE-SEND-003")
@covers("JSONRPC-FMT-001", "JSONRPC-FMT-002", "JSONRPC-SVC-001", "JSONRPC-SVC-002")
@covers("HTTP_JSON-URL-001", "HTTP_JSON-URL-002", "HTTP_JSON-SVC-001", "HTTP_JSON-SVC-002")
@covers("BIND-EQUIV-001", "BIND-EQUIV-002", "BIND-EQUIV-003", "BIND-EQUIV-004", "CORE-GET-001")
def test_send_message_returns_task_in_specified_format(echo: Asking) -> None:
    first = echo("SendMessage", message("hello"))["task"]
    ParseDict(first, a2a.Task())  # rejects unknown fields and values
    assert first["status"]["state"] == "TASK_STATE_COMPLETED"
    assert TIME.fullmatch(first["status"]["timestamp"])
    assert first["artifacts"][0]["artifactId"]
    assert first["artifacts"][0]["parts"] == [{"text": "hello"}]
    assert first["contextId"]
    file = {"raw": "dGNr", "mediaType": "application/x-anything", "filename": "a"}
    second = echo("SendMessage", message("", contextId="mine", parts=[file]))["task"]
    assert second["contextId"] == "mine"
    assert second["id"] != first["id"]
    assert echo("GetTask", {"id": first["id"], "historyLength": 0}) == first


@covers("CORE-SEND-002", "CORE-CANCEL-002", "CORE-MULTI-006", "STREAM-SUB-003", "CORE-HIST-002")
@covers("JSONRPC-ERR-001", "JSONRPC-ERR-002", "JSONRPC-SSE-002")
@covers("HTTP_JSON-ERR-001", "HTTP_JSON-ERR-002", "HTTP_JSON-STATUS-001", "CORE-ERR-001")
def test_finished_task_rejects_cancel_message_and_subscribe(echo: Asking) -> None:
    task = echo("SendMessage", message("over"))["task"]
    assert not task.get("history")
    about = {"id": task["id"]}
    assert refused(lambda: echo("CancelTask", about)) == "TASK_NOT_CANCELABLE"
    more = message("more", taskId=task["id"])
    assert refused(lambda: echo("SendMessage", more)) == "UNSUPPORTED_OPERATION"
    elsewhere = message("more", taskId=task["id"], contextId="another")
    assert refused(lambda: echo("SendMessage", elsewhere)) == "UNSUPPORTED_OPERATION"
    with pytest.raises(Refused, match="UNSUPPORTED"), echo.stream("SubscribeToTask", about):
        pass


@covers("CORE-MULTI-005", "CORE-MULTI-006", "CORE-HIST-002")
def test_input_required_task_accepts_reply_and_records_history(slow: Asking) -> None:
    task = slow("SendMessage", first := message("ask"))["task"]
    question = task["status"]["message"]
    assert task["status"]["state"] == "TASK_STATE_INPUT_REQUIRED"
    assert (question["role"], question["parts"]) == ("ROLE_AGENT", [{"text": "Which?"}])
    elsewhere = message("three", taskId=task["id"], contextId="another")
    assert refused(lambda: slow("SendMessage", elsewhere)) == "INVALID_PARAMS"
    reply = message("three", taskId=task["id"])
    ended = slow("SendMessage", reply)["task"]
    assert ended["artifacts"][0]["parts"] == [{"text": "one two three"}]
    assert slow("SendMessage", reply)["task"] == ended
    history = slow("GetTask", {"id": task["id"]})["history"]
    ParseDict({"history": history}, a2a.Task())
    said = first["message"], question, reply["message"]
    assert [message["messageId"] for message in history] == [
        message["messageId"] for message in said
    ]
    assert {message["contextId"] for message in history} == {task["contextId"]}
    assert slow("GetTask", {"id": task["id"], "historyLength": 2})["history"] == history[1:]
    again = slow("SendMessage", reply | {"configuration": {"historyLength": 1}})["task"]
    assert again["history"] == history[2:]
    wanted = {"contextId": task["contextId"], "historyLength": 1}
    assert slow("ListTasks", wanted)["tasks"][0]["history"] == history[2:]


@covers("CORE-STREAM-002")
def test_agent_can_respond_with_message_instead_of_task(slow: Asking) -> None:
    found = slow("SendMessage", sent := message("message"))
    ParseDict(found["message"], a2a.Message())
    assert (found["message"]["parts"], "taskId" in found["message"]) == ([{"text": "plain"}], False)
    with slow.stream("SendStreamingMessage", sent) as events:
        assert list(events) == [found]


def test_resumed_stream_continues_after_received_text(slow: Asking) -> None:
    def artifacts(events: Iterator[Json]) -> list[tuple[str, bool]]:
        updates = [event["artifactUpdate"] for event in events if "artifactUpdate" in event]
        return [(update["artifact"]["parts"][0]["text"], "append" in update) for update in updates]

    with slow.stream("SendStreamingMessage", message("ask")) as events:
        about = {"id": next(events)["task"]["id"]}
        assert artifacts(events) == [("one ", False)]
    slow("SendMessage", message("three", taskId=about["id"]))
    with slow.stream("SubscribeToTask", about, last_event_id=str((4 << 32) + 1)) as events:
        assert artifacts(events) == [("two ", True), ("one two three", False)]


@covers("CORE-GET-002", "CORE-CANCEL-003", "CORE-MULTI-004", "STREAM-SUB-004", "PUSH-GET-002")
def test_an_unknown_task_is_not_found(echo: Asking) -> None:
    push = {"taskId": UNKNOWN, "id": "a"}
    for method, params in (
        ("GetTask", {"id": UNKNOWN}),
        ("CancelTask", {"id": UNKNOWN}),
        ("SubscribeToTask", {"id": UNKNOWN}),
        ("SendMessage", message("more", taskId=UNKNOWN)),
        ("SendStreamingMessage", message("more", taskId=UNKNOWN)),
        ("CreateTaskPushNotificationConfig", push | {"url": "https://example.com"}),
        ("GetTaskPushNotificationConfig", push),
        ("ListTaskPushNotificationConfigs", {"taskId": UNKNOWN}),
        ("DeleteTaskPushNotificationConfig", push),
    ):
        assert refused(partial(echo, method, params)) == "TASK_NOT_FOUND", method


@covers("CORE-BLOCK-002", "CORE-CANCEL-001", "STREAM-SUB-001", "STREAM-SUB-002")
@covers("STREAM-ORDER-001", "STREAM-ORDER-002", "STREAM-ORDER-003", "STREAM-ORDER-004")
def test_concurrent_subscribers_get_same_final_event(slow: Asking) -> None:
    now = {"configuration": {"returnImmediately": True}}
    task = slow("SendMessage", message("wait") | now)["task"]
    assert task["status"]["state"] in {"TASK_STATE_SUBMITTED", "TASK_STATE_WORKING"}
    early = message("more", taskId=task["id"])
    assert refused(lambda: slow("SendMessage", early)) == "UNSUPPORTED_OPERATION"
    about = {"id": task["id"]}
    with slow.stream("SubscribeToTask", about) as first:
        with slow.stream("SubscribeToTask", about) as left:
            assert next(left)["task"]["id"] == task["id"]
        with slow.stream("SubscribeToTask", about) as second:
            starts = next(first), next(second)
            assert {start["task"]["id"] for start in starts} == {task["id"]}
            assert slow("CancelTask", about)["id"] == task["id"]
            ends = list(first)[-1], list(second)[-1]
    assert ends[0] == ends[1]
    assert ends[0]["statusUpdate"]["status"]["state"] == "TASK_STATE_CANCELED"


def test_resumed_stream_replays_missed_progress(slow: Asking) -> None:
    def words(event: Json) -> Json:
        return dict(event["statusUpdate"]["status"].get("message", {}))

    with slow.stream("SendStreamingMessage", message("count")) as events:
        about = {"id": next(events)["task"]["id"]}
        last = next(event for event in events if words(event).get("parts") == [{"text": "2"}])
        slow("CancelTask", about)
        (end,) = events
    with slow.stream("SubscribeToTask", about, last_event_id="1") as events:
        resumed = list(events)
    assert words(resumed[0])["parts"] == [{"text": "0"}]
    assert resumed[-2:] == [last, end]
    assert len({words(event)["messageId"] for event in resumed}) == len(resumed)


@covers("CORE-STREAM-001", "CORE-STREAM-003", "JSONRPC-SSE-001", "HTTP_JSON-SSE-001")
@covers("DM-MSG-001", "DM-MSG-002")
def test_stream_starts_with_task_and_ends_with_final_status(echo: Asking, slow: Asking) -> None:
    with echo.stream("SendStreamingMessage", message("hello")) as events:
        first, *_, last = events
    assert "task" in first
    assert last["statusUpdate"]["status"]["state"] == "TASK_STATE_COMPLETED"
    with slow.stream("SendStreamingMessage", message("fail")) as events:
        *_, last = events
    failed = last["statusUpdate"]["status"]
    assert failed["state"] == "TASK_STATE_FAILED"
    ParseDict(failed["message"], a2a.Message())
    assert failed["message"]["role"] == "ROLE_AGENT"
    assert failed["message"]["parts"]
    assert failed["message"]["messageId"]


@covers("CORE-LIST-002", "CORE-LIST-003", "CORE-LIST-004", "CORE-LIST-005", "HTTP_JSON-QP-001")
def test_list_tasks_pages_until_token_is_empty(echo: Asking) -> None:
    context = {"contextId": str(uuid.uuid4())}
    sent = [echo("SendMessage", message("x", **context))["task"] for _ in range(3)]
    newest = [task["id"] for task in reversed(sent)]
    first = echo("ListTasks", context | {"pageSize": 2})
    assert [task["id"] for task in first["tasks"]] == newest[:2]
    assert (first["pageSize"], first["totalSize"]) == (2, 3)
    assert not any("artifacts" in task for task in first["tasks"])
    last = echo("ListTasks", context | {"pageSize": 2, "pageToken": first["nextPageToken"]})
    assert [task["id"] for task in last["tasks"]] == newest[2:]
    assert last["nextPageToken"] == ""
    full = echo("ListTasks", context | {"pageSize": 3, "includeArtifacts": True})
    assert full["nextPageToken"] == "", "nothing follows a page that is just full"
    assert all(task["artifacts"] for task in full["tasks"])


@covers("CORE-ERR-002")
@pytest.mark.parametrize(
    ("method", "params"),
    [
        ("SendMessage", {}),
        ("SendMessage", message("x", parts=[])),
        ("SendMessage", message("x", parts=[{"text": "x", "url": "y"}])),
        ("SendMessage", message("x", messageId="")),
        ("SendMessage", message("x") | {"configuration": {"historyLength": -1}}),
        ("ListTasks", {"pageSize": 0}),
        ("ListTasks", {"pageSize": 101}),
        ("ListTasks", {"historyLength": -1}),
        ("ListTasks", {"pageToken": "none of ours"}),
        ("ListTasks", {"status": "TASK_STATE_DONE"}),
        ("ListTasks", {"statusTimestampAfter": "yesterday"}),
        ("ListTasks", {"statusTimestampAfter": "2026-01-31T12:00:00"}),
        ("ListTasks", {"status": 9}),
        ("SendMessage", message("x", messageId="x" * 129)),
        ("SendMessage", message("x", taskId=7)),
        ("SendMessage", message("x", role=2)),
        ("SendMessage", message("x", parts=[{"raw": "a"}])),
    ],
)
def test_wrong_parameters_are_refused(echo: Asking, method: str, params: Json) -> None:
    assert refused(lambda: echo(method, params)) == "INVALID_PARAMS"


def test_an_error_names_the_wrong_field(echo: Asking) -> None:
    with pytest.raises(Refused) as caught:
        echo("ListTasks", {"pageSize": 0})
    assert caught.value.fields == ["pageSize"]


@pytest.mark.parametrize(
    "part",
    ['{"text":"\\ud800"}', '{"data":NaN}', *(f'{{"data":{n * "["}{n * "]"}}}' for n in (40, 960))],
    ids=["surrogate", "no number", "deep", "nearly too deep to parse"],
)
def test_part_with_nonstandard_or_too_deep_json_is_rejected(echo: Asking, part: str) -> None:
    sent = json.dumps(message("", parts=["PART"])).replace('"PART"', part)
    assert echo.http.post(f"{echo.url}/message:send", content=sent).status_code == 400


@pytest.mark.parametrize("half", [b"\\ud800", b"\\uDC00", b"\xed\xa0\x80"])
def test_lone_surrogate_is_parse_error(echo: Asking, half: bytes) -> None:
    body = b'{"jsonrpc":"2.0","id":"%b","method":"ping"}' % half
    for url in (echo.url, f"{echo.url.partition('/a2a/')[0]}/mcp"):
        assert echo.http.post(url, content=body).json()["error"]["code"] == -32700


def test_alternative_protojson_spellings_are_accepted(slow: Asking) -> None:
    context = str(uuid.uuid4())
    parts = [{"raw": "-_8", "media_type": "image/png"}, {"raw": ""}, {"data": None}]
    sent = {"message_id": "1", "context_id": context, "role": 1, "parts": parts}
    config = {"accepted_output_modes": ["image/png"], "history_length": "0"}
    task = slow("SendMessage", {"message": sent, "configuration": config})["task"]
    written = [{"raw": "+/8=", "mediaType": "image/png"}, {"raw": ""}, {"data": None}]
    assert task["artifacts"][0]["parts"] == written
    page = slow("ListTasks", {"context_id": context, "page_size": "7", "include_artifacts": True})
    assert (page["tasks"], page["pageSize"]) == ([task], 7)
    assert refused(lambda: slow("SendMessage", message("x", task_id=UNKNOWN))) == "TASK_NOT_FOUND"
    if slow.binding == "JSONRPC":  # otherwise the id is in the path, and a query uses enum names
        assert slow("ListTaskPushNotificationConfigs", {"task_id": task["id"]})["configs"] == []
        counts = [slow("ListTasks", {"contextId": context, "status": n}) for n in (3, 4)]
        assert [page["totalSize"] for page in counts] == [1, 0]


def test_enums_have_the_numbers_of_the_specification() -> None:
    assert dict(enumerate(STATES)) == {number: name for name, number in a2a.TaskState.items()}
    assert dict(enumerate(ROLES)) == {number: name for name, number in a2a.Role.items()}


def test_messages_are_deduplicated_by_id_content_and_context(echo: Asking) -> None:
    first = message("one")
    others = [{"parts": [{"text": "two"}]}, {"contextId": "other"}, {"messageId": "other"}]
    sent = [first, first, *({"message": first["message"] | other} for other in others)]
    ids = [echo("SendMessage", params)["task"]["id"] for params in sent]
    assert ids[0] == ids[1]
    assert len(set(ids)) == 4
    stamped = first["message"] | {"metadata": {"attempt": 2}}
    assert echo("SendMessage", {"message": stamped})["task"]["id"] == ids[0]


def test_response_lists_requested_extensions_that_are_supported(echo: Asking) -> None:
    card = anonymous_get(f"{echo.url}/.well-known/agent-card.json").json()
    first, *_ = (extension["uri"] for extension in card["capabilities"]["extensions"])
    reply = echo.http.get(f"{echo.url}/tasks", headers={"a2a-extensions": f"urn:other, {first}"})
    assert (reply.status_code, reply.headers["a2a-extensions"]) == (200, first)
    assert "a2a-extensions" not in echo.http.get(f"{echo.url}/tasks").headers


@covers("VER-SERVER-001", "VER-SERVER-002", "VER-SERVER-003", "VER-CLIENT-002")
def test_version_1_0_method_is_refused_for_other_versions(echo: Asking, binding: str) -> None:
    for version in ("", "0.3", "1.1", "2.0", "99.0", "1"):
        ask = partial(echo, "ListTasks", a2a_version=version)
        assert refused(ask) == "VERSION_NOT_SUPPORTED", version
    assert echo("ListTasks", a2a_version="1.0.1")["pageSize"] == 50
    if binding == "HTTP+JSON":  # the header, or else the query
        assert echo("ListTasks", {"A2A-Version": "1.0"}, a2a_version="")["pageSize"] == 50


def test_wrong_content_type_gets_specific_error(echo: Asking, binding: str) -> None:
    url = echo.url + ("/message:send" if binding == "HTTP+JSON" else "")
    headers = {"content-type": "text/plain", "a2a-version": ""}
    reply = echo.http.post(url, content=b"hello", headers=headers)
    assert "CONTENT_TYPE_NOT_SUPPORTED" in reply.text
    assert reply.status_code == (415 if binding == "HTTP+JSON" else 200)


@covers("PUSH-CREATE-001", "PUSH-CREATE-002", "PUSH-GET-001", "PUSH-LIST-001")
@covers("PUSH-DEL-001", "PUSH-DEL-002")
def test_push_configs_are_created_listed_and_deleted(slow: Asking) -> None:
    now = {"configuration": {"returnImmediately": True}}
    task = slow("SendMessage", message("wait") | now)["task"]
    about = {"taskId": task["id"], "id": "mine"}
    made = slow("CreateTaskPushNotificationConfig", about | {"url": "http://127.0.0.1:9/"})
    ParseDict(made, a2a.TaskPushNotificationConfig())
    assert slow("GetTaskPushNotificationConfig", about) == made
    listed = slow("ListTaskPushNotificationConfigs", {"taskId": task["id"]})
    assert listed["configs"] == [made]
    for _ in range(2):
        assert slow("DeleteTaskPushNotificationConfig", about) == {}
    assert refused(lambda: slow("GetTaskPushNotificationConfig", about)) == "TASK_NOT_FOUND"
    for path in ("a", "b", "a"):  # without an id
        about = {"taskId": task["id"], "url": f"http://127.0.0.1:9/{path}"}
        assert slow("CreateTaskPushNotificationConfig", about)["id"]
    assert len(slow("ListTaskPushNotificationConfigs", {"taskId": task["id"]})["configs"]) == 2
    slow("CancelTask", {"id": task["id"]})


@covers("CORE-CAP-003", "CARD-DISC-001", "CARD-PROTO-001", "CARD-PROTO-002", "CARD-STRUCT-001")
@covers("BIND-FIELD-001")
def test_agent_card_has_required_fields_and_cache_headers(echo: Asking) -> None:
    url = f"{echo.url}/.well-known/agent-card.json"
    new = {"a2a-version": "1.0"}
    reply = anonymous_get(url, headers=new)
    card = ParseDict(reply.json(), a2a.AgentCard())
    for field in ("name", "description", "version", "skills", "default_input_modes"):
        assert getattr(card, field), field
    assert "*/*" in card.default_input_modes
    top = echo.url.partition("/a2a/")[0]
    assert anonymous_get(f"{top}/.well-known/agent-card.json", headers=new).json() == reply.json()
    assert anonymous_get(f"{top}/.well-known/other").status_code == 401
    served = {interface.protocol_binding: interface.url for interface in card.supported_interfaces}
    assert served[echo.binding] == echo.url
    assert set(served.values()) == {echo.url}
    (in_mesh,) = (
        extension.params["url"]
        for extension in card.capabilities.extensions
        if extension.uri == MESH
    )
    assert in_mesh.startswith("did:key:")
    assert in_mesh.endswith("/echo")
    assert refused(lambda: echo("GetExtendedAgentCard")) == "UNSUPPORTED_OPERATION"
    assert "max-age" in reply.headers["cache-control"]
    assert reply.headers["last-modified"].endswith("GMT")
    again = anonymous_get(url, headers=new | {"if-none-match": reply.headers["etag"]})
    assert (again.status_code, again.content) == (304, b"")


def test_endpoints_accept_trailing_slash(echo: Asking) -> None:
    if echo.binding == "JSONRPC":
        slashed = Asking(echo.http, f"{echo.url}/", echo.binding)
        assert slashed("SendMessage", message("hello"))["task"]["status"]
    else:
        echo("SendMessage", message("hello"))
        assert echo.http.get(f"{echo.url}/tasks/").json()["tasks"]


def test_every_must_requirement_is_covered_by_a_test() -> None:
    elsewhere = {
        "test_official_client.py::test_card_is_signed_by_the_node": (
            "CARD-SIGN-001",
            "CARD-SIGN-002",
            "CARD-SIGN-003",
        ),
        "test_official_client.py::test_push_notification_is_retried_and_delivered": (
            "PUSH-DELIVER-001",
            "PUSH-DELIVER-002",
            "PUSH-DELIVER-003",
        ),
        "test_official_client.py::test_client_cannot_see_tasks_of_another_client": (
            "CORE-LIST-001",
            "AUTH-SCOPE-002",
        ),
        "../test_clients.py::test_request_without_valid_token_gets_empty_401": ("AUTH-SERVER-002",),
        "../test_clients.py::test_forbidden_and_unknown_agents_both_return_404": (
            "AUTH-SCOPE-001",
            "AUTH-SCOPE-003",
        ),
    }
    for test in elsewhere:
        file, name = test.split("::")
        assert f"def {name}(" in (Path(__file__).parent / file).read_text(), test
    held = COVERED_BY.keys() | {name for names in elsewhere.values() for name in names}
    assert held == MUSTS.keys()
    assert not MUSTS.keys() & NOT_OURS.keys()
