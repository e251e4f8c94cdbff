"""A request that waits for approval is sent once, although its client retries or its node stops."""

import select
import socket
import sys
from dataclasses import replace
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from identity.trust import Capability
from sandbox.errors import FaultCode, PortRefused
from sandbox.hostcall import GuestReturned
from sandbox.rules.approvals import PENDING_PER_AGENT_MAX, ApprovalRule
from sandbox.runtimes.native.loopback import task_calls
from sandbox.runtimes.native.loopback.tools import serve_tools_with_progress
from tests.akshi_mesh.features.approvals.local_world import HERE, only
from tests.sandbox.fakes import task
from tests.sandbox.runtimes.loopback.shop_world import ASKS, COMMAND, RUNNER, Shop, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="native agents need Linux")

NODE = "akshi.internal"
ASKS_NOTHING = replace(COMMAND, approval=dict.fromkeys(ASKS, ApprovalRule("never")))
both_kinds = pytest.mark.parametrize("agent", [COMMAND, RUNNER], ids=["command", "runner"])


def rpc(method, params):
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}


PROMPT = {"model": "small", "messages": [{"role": "user", "content": "hi"}]}
TOOL_CALL = rpc("tools/call", {"name": "read", "arguments": {}})
ORDER_TOOL = {"request": {"url": "https://shop.example/orders", "method": "POST"}}
REQUESTS = {
    "http": ("shop.example", "/orders", "tea"),
    "tool": (NODE, "/mcp/files", TOOL_CALL),
    "node tool": (
        *(NODE, "/mcp"),
        rpc("tools/call", {"name": "http_fetch_fetch", "arguments": ORDER_TOOL}),
    ),
    "a2a": (
        NODE,
        "/a2a/friend/reader",
        rpc("SendMessage", {"message": {"parts": [{"text": "a"}]}}),
    ),
    "model": ("api.openai.com", "/v1/chat/completions", PROMPT),
    "streamed model": ("api.openai.com", "/v1/chat/completions", PROMPT | {"stream": True}),
}


@pytest.fixture
async def shop(monkeypatch):
    monkeypatch.setattr(task_calls, "EXIT_NOTICED_S", 0.01)
    monkeypatch.setattr(task_calls, "REPLAY_IDLE_S", 0.02)
    return Shop()


async def settle():
    """Return once the node has done all that it would do without further input."""
    await trio.testing.wait_all_tasks_blocked(cushion=0.05)


async def give_up(shop, program, text):
    """Send an order, and close the connection while the order waits for approval."""
    before = shop.states
    client = await program.order(text)
    await shop.wait_states(*before, "pending")
    client.socket.close()
    await shop.wait_states(*before, "withdrawn")
    await settle()


async def place(shop, program, text):
    client = await program.order(text)
    await until(lambda: shop.states[-1:] == ["pending"])
    shop.approve_pending()
    assert "placed" in await client.response()


async def crash_while_waiting(shop, *texts, agent=COMMAND):
    async with shop.attempt(agent) as program:
        for text in texts:
            await program.order(text)
            await settle()


# --- the client gives up --------------------------------------------------------------------------


@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize("kind", REQUESTS)
async def test_closing_the_connection_withdraws_the_request(shop, kind, has_tls):
    async with shop.attempt() as program:
        client = await program.post(*REQUESTS[kind], has_tls=has_tls)
        await shop.wait_states("pending")
        await client.stream.aclose()
        await shop.wait_states("withdrawn")
        await settle()
    (line,) = shop.node.said
    assert line.startswith("warning: ")
    assert "raise the client's timeout" in line
    assert not shop.orders


@both_kinds
@pytest.mark.parametrize("retry", ["tea 1", "tea 2"])
async def test_retry_after_a_timeout_places_one_order(shop, agent, retry, monkeypatch):
    monkeypatch.setattr(
        task_calls, "EXIT_NOTICED_S", 3_600
    )  # the retry shows that the program runs
    async with shop.attempt(agent) as program:
        first = await program.order("tea 1")
        await shop.wait_states("pending")
        first.socket.close()
        await settle()
        second = await program.order(retry)
        await shop.wait_states("withdrawn", "pending")
        shop.approve_pending()
        assert "placed" in await second.response()
    assert shop.orders == [retry]


async def cancel(program, path, request_id):
    params = {"requestId": request_id}
    note = {"jsonrpc": "2.0", "method": "notifications/cancelled", "params": params}
    assert " 202 " in await (await program.post(NODE, path, note)).response()
    await settle()


@pytest.mark.parametrize("has_progress", [False, True])
async def test_cancelling_a_tool_call_withdraws_only_its_request(shop, has_progress):
    async with shop.attempt() as program:
        if has_progress:  # as for a coding agent
            program._endpoints._serve_tools = serve_tools_with_progress
        client = await program.post(*REQUESTS["tool"], headers="accept: text/event-stream\r\n")
        await shop.wait_states("pending")
        for path, request_id in (("/mcp", 1), ("/mcp/files", 2), ("/mcp/files", [1])):
            await cancel(program, path, request_id)
        assert shop.states == ["pending"]
        await cancel(program, "/mcp/files", 1)
        assert "not sent" in await client.response()
        assert shop.states == ["withdrawn"]


async def test_cancellation_that_could_mean_either_of_two_calls_withdraws_neither(shop):
    async with shop.attempt() as program:
        for _ in range(2):
            await program.post(*REQUESTS["tool"])
        await shop.wait_states("pending", "pending")
        await cancel(program, "/mcp/files", 1)
        assert shop.states == ["pending", "pending"]


async def test_approval_just_after_the_close_sends_nothing(shop, monkeypatch):
    monkeypatch.setattr(task_calls, "EXIT_NOTICED_S", 3_600)
    async with shop.attempt() as program:
        first = await program.order("tea 1")
        await shop.wait_states("pending")
        first.socket.close()
        await settle()
        shop.approve_pending()
        await settle()
        await place(shop, program, "tea 2")
    assert (shop.states, shop.orders) == (["withdrawn", "used"], ["tea 2"])


async def test_approval_between_the_close_and_the_end_of_the_task_sends_nothing(shop, monkeypatch):
    monkeypatch.setattr(task_calls, "EXIT_NOTICED_S", 3_600)
    async with shop.attempt() as program:
        client = await program.post(*REQUESTS["a2a"])
        await shop.wait_states("pending")
        client.socket.close()
        await settle()
        shop.approve_pending()
        program.task.end(GuestReturned(ok=False, text="timed out", fuel_used=0))
        assert await program.failure() == "guest-error"
    assert (shop.states, len(shop.node.state.sent)) == (["withdrawn"], 0)
    assert "raise the client's timeout" in shop.node.said[0]


async def test_request_that_was_approved_before_the_close_is_sent(shop):
    async with shop.attempt() as program:
        client = await program.order("tea")
        await shop.wait_states("pending")
        shop.approve_pending()
        client.socket.close()
        await settle()
    assert (shop.states, shop.orders, shop.node.said) == (["used"], ["tea"], [])


async def test_request_that_needs_no_approval_is_sent_and_replayed_after_a_close(shop):
    shop.is_open = trio.Event()
    async with shop.attempt(ASKS_NOTHING) as program:
        (await program.order("tea")).socket.close()
        await settle()
        shop.is_open.set()
        await settle()
    async with shop.attempt(ASKS_NOTHING) as program:
        assert "placed" in await (await program.order("tea")).response()
    assert (shop.orders, shop.node.said) == (["tea"], [])


async def test_client_that_only_closes_its_sending_side_gets_its_response(shop):
    async with shop.attempt() as program:
        client = await program.order("tea")
        client.socket.shutdown(socket.SHUT_WR)
        await settle()
        assert shop.states == ["pending"]
        shop.approve_pending()
        assert (await client.response()).startswith("HTTP/1.1 200")


async def test_end_of_a_relayed_connection_counts_as_a_close(shop):
    async with shop.attempt() as program:
        program.is_relayed = True
        (await program.order("tea")).socket.shutdown(socket.SHUT_WR)
        await shop.wait_states("withdrawn")


async def test_closing_one_connection_leaves_the_other_requests(shop):
    async with shop.attempt() as program:
        await program.order("tea")
        await shop.wait_states("pending")
        await give_up(shop, program, "milk")
        shop.approve_pending()
        await settle()
    assert shop.orders == ["tea"]


async def test_closing_the_connection_removes_a_queued_request(shop):
    async with shop.attempt() as program:
        for number in range(PENDING_PER_AGENT_MAX):
            await program.order(str(number))
        # Connections are read in any order, so the last request must not race with the others.
        await shop.wait_states(*["pending"] * PENDING_PER_AGENT_MAX)
        client = await program.order("queued")
        await until(lambda: shop.approvals.queue.has_task(task().id))
        await settle()
        client.socket.close()
        await until(lambda: not shop.approvals.queue.has_task(task().id))
    assert shop.states == ["pending"] * PENDING_PER_AGENT_MAX


@pytest.mark.parametrize("what", ["node stops", "program is killed"])
async def test_stop_or_crash_withdraws_nothing(shop, what, monkeypatch):
    monkeypatch.setattr(task_calls, "EXIT_NOTICED_S", 3_600)
    async with shop.attempt() as program:
        client = await program.order("tea")
        await shop.wait_states("pending")
        client.socket.close()  # the node sees this before it sees the program exit
        await settle()
        program.stop_node() if what == "node stops" else program.kill()
        await settle()
    assert (shop.states, shop.node.said) == (["pending"], [])
    shop.approve_pending()
    async with shop.attempt() as program:
        assert "placed" in await (await program.order("tea")).response()
    assert (shop.states, shop.orders) == (["used"], ["tea"])


# --- replay of a withdrawn call -------------------------------------------------------------------


@both_kinds
async def test_withdrawn_call_keeps_its_number_and_is_not_required(shop, agent):
    async with shop.attempt(agent) as program:
        await give_up(shop, program, "tea 1")
        await place(shop, program, "tea 2")
    async with shop.attempt(agent) as program:
        assert "placed" in await (await program.order("tea 2")).response()
        await place(shop, program, "milk")
    assert shop.orders == ["tea 2", "milk"]
    assert sorted(number for _, number in shop.node.state.calls) == [0, 1, 2]


@both_kinds
async def test_identical_retry_keeps_its_approval_across_a_restart(shop, agent):
    async with shop.attempt(agent) as program:
        await program.order("tea")
        await shop.wait_states("pending")
        await program.order("tea")
        await shop.wait_states("pending", "pending")
        program.clients[0].socket.close()
        await shop.wait_states("withdrawn", "pending")
    shop.approve_pending()
    await crash_while_waiting(shop, "tea", agent=agent)
    assert (shop.states, shop.orders) == (["withdrawn", "used"], ["tea"])


@both_kinds
async def test_replay_does_not_return_the_refusal_of_a_withdrawn_call(shop, agent):
    async with shop.attempt(agent) as program:
        await give_up(shop, program, "tea")
        await place(shop, program, "tea")
        await give_up(shop, program, "milk")
    async with shop.attempt(agent) as program:
        assert "placed" in await (await program.order("tea")).response()
        await place(shop, program, "milk")
    assert shop.orders == ["tea", "milk"]


@pytest.mark.parametrize("later", [COMMAND, RUNNER, ASKS_NOTHING])
async def test_withdrawn_call_whose_retry_was_sent_is_not_sent_in_a_replay(shop, later):
    async with shop.attempt() as program:
        await give_up(shop, program, "tea 1")
        await place(shop, program, "tea 2")
    async with shop.attempt(later) as program:
        first = await program.order("tea 1")
        await settle()
        first.socket.close()
        assert "placed" in await (await program.order("tea 2")).response()
        await settle()
        assert program.outcome is None
    assert (shop.states, shop.orders) == (["withdrawn", "used"], ["tea 2"])


# --- a new call replaces one that was never sent --------------------------------------------------


@both_kinds
@pytest.mark.parametrize("is_approved", [False, True])
async def test_new_call_replaces_a_waiting_one_and_needs_its_own_approval(shop, agent, is_approved):
    await crash_while_waiting(shop, "tea 1", agent=agent)
    if is_approved:
        shop.approve_pending()
    async with shop.attempt(agent) as program:
        client = await program.order("tea 2")
        await shop.wait_states("withdrawn", "pending")
        await settle()
        assert not shop.orders
        shop.approve_pending()
        assert "placed" in await client.response()
    assert shop.orders == ["tea 2"]


@pytest.mark.parametrize("kind", REQUESTS)
async def test_every_kind_of_waiting_call_can_be_replaced(shop, kind):
    async with shop.attempt() as program:
        await program.post(*REQUESTS[kind])
        await shop.wait_states("pending")
    async with shop.attempt() as program:
        await program.order("milk")
        await shop.wait_states("withdrawn", "pending")


async def test_gate_refuses_a_replacement_that_the_rules_forbid(shop):
    await crash_while_waiting(shop, "tea")
    shop.approve_pending()
    async with shop.attempt() as program:
        client = await program.post("other.example", "/orders", "tea")
        assert (await client.response()).startswith("HTTP/1.1 403")
    assert (shop.states, shop.orders) == (["withdrawn"], [])


@both_kinds
async def test_replacement_survives_further_restarts(shop, agent):
    async with shop.attempt(agent) as program:
        await place(shop, program, "milk")
        await give_up(shop, program, "tea 0")
    for text in ("tea 1", "tea 2"):
        await crash_while_waiting(shop, "milk", text, agent=agent)
    shop.approve_pending()
    for _ in range(2):
        await crash_while_waiting(shop, "milk", "tea 2", agent=agent)
    assert shop.states == ["used", "withdrawn", "withdrawn", "used"]
    assert shop.orders == ["milk", "tea 2"]


async def test_replaced_call_cannot_come_back_after_its_replacement_was_sent(shop):
    await crash_while_waiting(shop, "tea 1")
    async with shop.attempt() as program:
        await program.order("tea 2")
        await shop.wait_states("withdrawn", "pending")
        shop.approve_pending()
        await settle()
    async with shop.attempt() as program:
        await program.order("tea 1")
        assert await program.failure() == "nondeterministic"
    assert shop.orders == ["tea 2"]


async def test_queued_calls_are_replaced_too(shop):
    async with shop.attempt() as program:
        for number in range(PENDING_PER_AGENT_MAX + 1):
            await program.order(str(number))
        await settle()
    async with shop.attempt() as program:
        await program.order("tea")
        await shop.wait_states(*["withdrawn"] * PENDING_PER_AGENT_MAX, "pending")
    assert not shop.approvals.queue.has_task(task().id)


async def test_call_that_waited_beside_a_running_one_is_replaced(shop):
    agent = replace(COMMAND, approval=ASKS | {Capability.HTTP_FETCH: ApprovalRule("never")})
    shop.is_open = trio.Event()
    async with shop.attempt(agent) as program:
        await program.order("tea")
        await settle()
        await program.post(*REQUESTS["tool"])
        await shop.wait_states("pending")
        shop.is_open.set()
        await settle()
        await program.order("milk")
        await settle()
    await crash_while_waiting(shop, "tea", "milk", "sugar", agent=agent)
    assert (shop.states, shop.orders) == (["withdrawn"], ["tea", "milk", "sugar"])


async def test_runner_lets_another_thread_repeat_its_waiting_call_first(shop, monkeypatch):
    monkeypatch.setattr(task_calls, "REPLAY_IDLE_S", 3_600)
    await crash_while_waiting(shop, "tea", agent=RUNNER)
    shop.approve_pending()
    await crash_while_waiting(shop, "milk", "tea", agent=RUNNER)
    assert (shop.states, shop.orders) == (["used", "pending"], ["tea"])


async def test_runner_replaces_a_call_while_another_of_its_calls_is_open(shop):
    await crash_while_waiting(shop, "tea", "milk 1", agent=RUNNER)
    async with shop.attempt(RUNNER) as program:
        await program.order("tea")
        await settle()
        await program.order("milk 2")
        await shop.wait_states("pending", "withdrawn", "pending")


@both_kinds
@pytest.mark.parametrize("other", ["sent", "being sent", "denied", "sleeping"])
async def test_new_call_fails_if_another_stored_call_did_not_wait_for_approval(shop, agent, other):
    shop.is_open = trio.Event() if other == "being sent" else shop.is_open
    async with shop.attempt(agent) as program:
        if other == "sleeping":
            await program.task.calls.start("task.wait", 600_000)
        else:
            await program.order("milk")
            await shop.wait_states("pending")
            shop.approvals.vote(
                only(shop.approvals).id, HERE, approves=other != "denied", subject=None
            )
        await settle()
        shop.world.pass_ms(60_000)  # the backoff after a denial
        await program.order("tea 1")
        await until(lambda: shop.states[-1:] == ["pending"])
    before = (shop.states, list(shop.orders))
    async with shop.attempt(agent) as program:
        await program.order("tea 2")
        assert await program.failure() == "nondeterministic"
    assert (shop.states, shop.orders) == before


@both_kinds
@pytest.mark.parametrize("text", ["tea 1", "tea 3"])
async def test_retry_mark_prevents_replacement(shop, agent, text):
    async with shop.attempt(agent) as program:
        await program.task.calls.mark()
        await give_up(shop, program, "tea 1")
        await program.order("tea 2")
        await shop.wait_states("withdrawn", "pending")
    async with shop.attempt(agent) as program:
        await program.order(text)
        assert await program.failure() == "nondeterministic"
    assert shop.states == ["withdrawn", "pending"]


@both_kinds
async def test_new_retry_mark_replaces_nothing(shop, agent):
    await crash_while_waiting(shop, "tea", agent=agent)
    async with shop.attempt(agent) as program:
        with pytest.raises(PortRefused):
            await program.task.calls.mark()
        assert await program.failure() == "nondeterministic"
    assert shop.states == ["pending"]


async def test_new_call_is_refused_if_the_old_request_cannot_be_withdrawn(shop):
    await crash_while_waiting(shop, "tea 1")
    async with shop.attempt(ASKS_NOTHING) as program:
        shop.world.audit_full = True
        assert FaultCode.UNAVAILABLE.value in await (await program.order("tea 2")).response()
        assert (shop.states, shop.orders) == (["pending"], [])
        shop.world.audit_full = False
        assert "placed" in await (await program.order("tea 3")).response()
    assert (shop.states, shop.orders) == (["withdrawn"], ["tea 3"])


async def test_runner_drops_a_delayed_replacement_whose_client_gave_up(shop, monkeypatch):
    monkeypatch.setattr(task_calls, "REPLAY_IDLE_S", 3_600)
    await crash_while_waiting(shop, "tea 1", agent=RUNNER)
    async with shop.attempt(replace(RUNNER, approval=ASKS_NOTHING.approval)) as program:
        (await program.order("tea 2")).socket.close()
        await settle()
        assert "placed" in await (await program.order("tea 3")).response()
        await settle()
    assert (shop.states, shop.orders) == (["withdrawn"], ["tea 3"])


async def test_request_stands_if_its_connection_cannot_be_watched(shop, monkeypatch):
    monkeypatch.setattr(select, "epoll", Mock(side_effect=OSError("too many open files")))
    async with shop.attempt() as program:
        client = await program.order("tea")
        await until(lambda: shop.node.said)
        shop.approve_pending()
        assert "placed" in await client.response()
    assert "too many open files" in shop.node.said[0]
