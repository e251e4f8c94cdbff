"""Host calls for questions, replies, streamed text and blobs. Tasks share only their own data."""

import json
from contextlib import nullcontext
from dataclasses import replace

import pytest
import trio

from identity.blobs import BlobRef
from identity.trust import Capability
from sandbox.agents.task_context import TaskContext
from sandbox.capabilities import blobs, on_cancel
from sandbox.capabilities.a2a import AgentAddress
from sandbox.capabilities.base import Allow, Deny, NeedApproval, Unreadable
from sandbox.capabilities.inference.answer import ModelAnswer
from sandbox.capabilities.inference.ask_model import on_text
from sandbox.capabilities.inference.route import Route
from sandbox.errors import ActFailed, FaultCode, MalformedInput, PortRefused
from sandbox.gate import decide
from sandbox.rules.approvals import ApprovalRule
from sandbox.rules.permissions import Permissions
from tests.sandbox.fakes import FRIEND, MESSAGE, PARTS, FakeNode, asked, spec, task
from tests.sandbox.gate_driver import STATE

CID = "bafkrei" + "a" * 52
LARGE = f'[{{"url":"{BlobRef(CID, 100_000)}"}}]'
OURS, SENT = task().id, "ab" * 32


class Node(FakeNode):
    """Adds ports for blobs, conversations and models. `did` records the calls to them."""

    def __init__(self):
        super().__init__()
        self.did = []
        self.holds_blob = True
        self.given = ()

    def context(self, agent=None, *, without=()):
        host = self.host_context()
        names = {"conversations", "on_cancel", "permissions", "models"} - set(without)
        host.ports = replace(host.ports, **dict.fromkeys(names, self))
        host.ports.blobs = None if "blobs" in without else Blobs(self)
        context = TaskContext(host.agent_context(agent or spec()), task())
        context.sent[SENT] = f"{FRIEND}/reader"
        return context

    async def call(self, name, *arguments, target="", context=None, **options):
        """Perform a call and hand over its answer, as the gate does."""
        request = asked(7, name, arguments)
        opened = (context or self.context(**options)).open(request)
        with self.transaction() if request.function.is_synchronous else nullcontext():
            answer = await opened.perform(target)
        request.call.answered(opened, answer)
        return answer

    def permissions(self, task):
        return self.given

    def ask(self, task_id, number, parts_json):
        self.did.append(("ask", parts_json))

    def reply_to(self, task_id, number):
        return MESSAGE

    def has_asked(self, task_id, number):
        return True

    def withdraw(self, task_id, number):
        self.did.append(("withdraw", number))

    def reply_key(self, task_id):
        return task_id

    def write(self, task, number, text, *, offset=0):
        self.did.append(("write", offset, text))

    def end_line(self, task, number):
        self.did.append("end line")

    def history(self, task_id, limit):
        return f"the last {limit}"

    def keep_history(self, task_id):
        self.did.append(("keep history", task_id))

    def reply(self, task_id, number, *, to, parts_json, question_id):
        self.did.append(("reply", to, question_id))

    def keep(self, task, request_json):
        self.did.append(("keep", request_json))

    def route(self, agent, prompt):
        return Route("small", "m", "https://m.org", False, 9)

    async def prompt(self, *_, stop_reason):
        for text in ("He", "l"):
            (on_text.get() or len)(text)
        return ModelAnswer('{"text":"Hello"}', None)


class Blobs:
    def __init__(self, node):
        self.node = node

    def read(self, holder, cid, *, offset, count):
        self.node.did.append(("read", holder, cid, offset, count))
        return b"\xff"

    async def write(self, task, data, *, size, offset):
        self.node.did.append(("store", task.id, data, size, offset))
        return "its url"

    def check(self, holder, json):
        assert holder == OURS
        if not self.node.holds_blob:
            raise PortRefused(FaultCode.INVALID, "not its blob")

    def share(self, holder, json, *, task_id):
        self.node.did.append(("share", holder, task_id))


@pytest.fixture
def node():
    return Node()


# Tasks and replies.


def test_pool_rule_allows_only_that_pool():
    def verdict(line, to):
        return decide(spec(peers_allowed=(line,)), asked(0, "a2a.send", (to, PARTS)), STATE)

    assert verdict("@gpu/*", "@gpu/reader").target == "@gpu/reader"
    for line, to in [("@gpu/*", "@ci/a"), ("@gpu/*", "friend/a"), ("friend/*", "@friend/a")]:
        assert isinstance(verdict(line, to), Deny)


@pytest.mark.parametrize("text", ["@/a", "@GPU/a", "@*/a"])
def test_pool_address_requires_a_valid_tag(text):
    with pytest.raises(MalformedInput, match="expected a tag"):
        AgentAddress.parse(text)


@pytest.mark.parametrize("to", ["friend/reader", SENT])
def test_large_part_waits_for_approval_like_a_small_one(to):
    asking = spec(approval={Capability.A2A: ApprovalRule("always")})
    small, large = (asked(0, "a2a.send", (to, parts)) for parts in (PARTS, LARGE))
    assert isinstance(decide(asking, small, STATE), NeedApproval)
    assert isinstance(decide(asking, large, STATE), NeedApproval)
    assert isinstance(decide(spec(), large, STATE), Allow)
    assert large.call.target == to


async def test_the_receiver_of_a_task_gets_its_blobs(node):
    made = await node.call("a2a.send", "friend/reader", LARGE, target=f"{FRIEND}/reader")
    assert node.did == [("share", OURS, bytes.fromhex(made))]


async def test_the_sender_of_a_task_gets_the_blobs_of_its_result(node):
    node.ended[SENT] = LARGE
    assert await node.call("a2a.wait", json.dumps([SENT]), 1_000_000) == LARGE
    assert node.did == [("share", bytes.fromhex(SENT), OURS)]


@pytest.mark.parametrize("call", [("a2a.send", "friend/reader"), ("a2a.send", SENT), ("task.ask",)])
async def test_task_cannot_forward_a_blob_it_does_not_hold(node, call):
    node.holds_blob = False
    with pytest.raises(PortRefused, match="not its blob"):
        await node.call(*call, LARGE)
    assert not node.did


@pytest.mark.parametrize("parts", [PARTS, LARGE])
async def test_a_reply_goes_to_the_task_that_asked(node, parts):
    assert await node.call("a2a.send", SENT, parts) == SENT
    shared = [("share", OURS, bytes.fromhex(SENT))] if parts == LARGE else []
    assert node.did == [("reply", SENT, None), *shared]


@pytest.mark.parametrize(("state", "question"), [("INPUT_REQUIRED", "q1"), ("FAILED", None)])
async def test_next_reply_is_bound_to_the_question_that_the_guest_has_read(node, state, question):
    message = {"messageId": "q1", "parts": [{"text": "Delete?"}]}
    status = {"state": f"TASK_STATE_{state}", "message": message}
    node.ended[SENT] = json.dumps({"id": SENT, "status": status})
    context = node.context()
    await node.call("a2a.wait", json.dumps([SENT]), 1_000_000, context=context)
    for _ in range(2):
        await node.call("a2a.send", SENT, PARTS, context=context)
    assert node.did == [("reply", SENT, question), ("reply", SENT, None)]


async def test_task_cannot_reply_to_another_tasks_subtask(node):
    with pytest.raises(ActFailed, match="was not sent by this task"):
        await node.call("a2a.send", "cd" * 32, PARTS)
    assert not node.did


@pytest.mark.parametrize(
    ("agent", "given"), [(spec(peers_allowed=()), ()), (spec(), (Permissions("bob"),))]
)
async def test_reply_requires_send_permission_of_both_agent_and_caller(node, agent, given):
    node.given = given
    with pytest.raises(ActFailed, match="is no longer allowed"):
        await node.call("a2a.send", SENT, PARTS, agent=agent)
    assert not node.did


# The sender of the task.


@pytest.mark.parametrize("parts", [PARTS, LARGE])
async def test_ask_ends_streamed_text_before_sending_the_question(node, parts):
    assert await node.call("task.ask", parts) == MESSAGE
    assert node.did[:2] == ["end line", ("ask", parts)]


async def test_a_question_ends_at_its_timeout_or_when_it_is_withdrawn(node):
    node.reply_to = lambda *_: None
    assert await node.call("task.ask", f'{{"parts":{PARTS},"timeout_ms":0}}') == "null"
    assert ("withdraw", 7) in node.did
    assert await node.call("task.ask", '{"withdraw":true}') == "null"
    assert ("withdraw", None) in node.did


@pytest.mark.parametrize("more", ['"timeout_ms":-1', '"timeout_ms":true', '"other":1'])
def test_a_question_with_a_wrong_timeout_is_invalid(more):
    assert "a timeout_ms" in asked(0, "task.ask", (f'{{"parts":{PARTS},{more}}}',)).call.why


async def test_ask_fails_immediately_without_a_conversation(node):
    with pytest.raises(ActFailed, match="cannot be asked questions"):
        await node.call("task.ask", PARTS, without=["conversations"])


async def test_replayed_reply_resets_the_time_limit(node, autojump_clock):
    context, request = node.context(without=["conversations"]), asked(0, "task.ask", (PARTS,))
    deadline_s = context.deadline_s
    await trio.sleep(1)
    request.call.answered(context.open(request), MESSAGE)
    assert context.deadline_s == deadline_s + 1


async def test_text_and_history_go_through_the_conversation(node):
    await node.call("task.write", "hi")
    assert await node.call("task.history", 3) == "the last 3"
    assert set(node.did) == {("write", 0, "hi"), ("keep history", OURS)}


async def test_model_text_reaches_sender_only_when_streaming_is_requested(node):
    await node.call("inference.prompt", '{"prompt":"hi"}')
    assert not node.did
    await node.call("inference.prompt", '{"prompt":"hi","stream":true}')
    assert node.did == [("write", 0, "He"), ("write", 2, "l"), ("write", 0, "Hello")]
    assert on_text.get() is None


async def test_streaming_also_notifies_an_existing_text_listener(node):
    heard = []
    on_text.set(heard.append)
    await node.call("inference.prompt", '{"prompt":"hi","stream":true}')
    assert heard == ["He", "l"]
    assert on_text.get() == heard.append


# Requests that the node answers itself.


def fetch(origin, path="", **more):
    return "http-fetch.fetch", json.dumps({"url": origin.decode() + path, **more})


def read(call):
    return asked(0, call[0], call[1:])


async def test_a_task_reads_and_writes_blobs_as_their_holder(node):
    got = json.loads(await node.call(*fetch(blobs.ORIGIN, f"{CID}/5")))
    put = json.loads(await node.call(*fetch(blobs.ORIGIN, "9/6", method="PUT", body="abc")))
    assert (got["status"], got["body_base64"], put["body"]) == (200, "/w==", "its url")
    assert node.did == [("read", OURS, CID, 5, blobs.CALL_BYTES_MAX), ("store", OURS, b"abc", 9, 6)]


async def test_blob_request_fails_on_node_without_blob_store(node):
    with pytest.raises(ActFailed, match="stores no blobs"):
        await node.call(*fetch(blobs.ORIGIN, f"{CID}/0"), without=["blobs"])


@pytest.mark.parametrize(
    "call",
    [
        fetch(blobs.ORIGIN, "other/0"),
        fetch(blobs.ORIGIN, f"{CID}/0", method="PUT"),
        fetch(blobs.ORIGIN, "9/0", method="PUT", body="a" * (blobs.CALL_BYTES_MAX + 1)),
        fetch(on_cancel.ORIGIN, method="POST", body="no request"),
        fetch(on_cancel.ORIGIN, method="POST", body='{"url":"file:///a"}'),
    ],
    ids=["no cid", "put to a cid", "too long", "no json", "no http"],
)
def test_malformed_request_to_internal_origin_is_invalid(call):
    assert isinstance(read(call).call, Unreadable)


@pytest.mark.parametrize("origin", [blobs.ORIGIN, on_cancel.ORIGIN])
def test_lookalike_of_internal_origin_needs_http_fetch_capability(origin):
    assert read(fetch(origin)).function.capability is None
    alike = read(fetch(origin[:-1], ".example.org/"))
    assert alike.function.capability is Capability.HTTP_FETCH


async def test_only_remote_agent_can_register_a_cancel_request(node):
    request = '{"url":"https://a.org/cancel"}'
    call, remote = fetch(on_cancel.ORIGIN, method="POST", body=request), spec(url="https://a.org")
    for options in ({}, {"agent": remote, "without": ["on_cancel"]}):
        with pytest.raises(ActFailed, match="only an agent with a url"):
            await node.call(*call, **options)
    assert json.loads(await node.call(*call, agent=remote))["status"] == 204
    assert node.did == [("keep", request)]
