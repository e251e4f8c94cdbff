"""A client behind a reverse proxy, on virtual time."""

import json
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh import client
from akshi_mesh.client import requests, tasks
from tests.akshi_mesh.http.world import answer, serving

OPEN = {"id": "ab", "state": "TASK_STATE_WORKING", "final": False}
DONE = OPEN | {"state": "TASK_STATE_COMPLETED", "final": True, "text": "done", "result": {}}
WORKING, COMPLETED = (answer(json.dumps(task).encode()) for task in (OPEN, DONE))
BAD_GATEWAY = answer(b"<html>", status="502 Bad Gateway")


@pytest.fixture(params=["async", "blocking"])
def through_proxy(request, monkeypatch):
    """Return a call's result or error, and its number of requests, which take a second each."""

    async def run(respond, call):
        async def talk(stream, sent):
            number = len(server.requests)
            await stream.send_all(
                respond(number, sent) if number < 50 else answer(status="500 Stop")
            )
            return True

        clock = SimpleNamespace(monotonic=lambda: len(server.requests))
        monkeypatch.setattr(requests, "AGAIN_S", 0)
        for module in (requests, tasks):
            monkeypatch.setattr(module, "time", clock)
        async with serving(talk) as server:
            connecting = client.connect(server.url, token="unused", patience_s=10)
            try:
                if request.param == "async":
                    async with connecting as node:
                        return await call(node), len(server.requests)
                with connecting as node:
                    return await trio.to_thread.run_sync(call, node), len(server.requests)
            except client.Error as error:
                return type(error), len(server.requests)

    return run


@pytest.mark.parametrize("page", [BAD_GATEWAY, answer(b"<h1>Maintenance")], ids=["502", "200"])
async def test_patience_runs_out_while_only_the_proxy_answers(through_proxy, page):
    ended = await through_proxy(lambda *_: page, lambda node: node.ask("a/b", "hi"))
    assert ended == (client.NoNode, 12)


@pytest.mark.parametrize(("answered", "error"), [(0, client.NoNode), (1, client.TaskTimeout)])
@pytest.mark.parametrize(
    "call",
    [lambda node: node.ask("a/b", "hi", wait_s=4), lambda node: node.task("ab").result(wait_s=4)],
    ids=["ask", "result"],
)
async def test_wait_ends_during_an_outage(through_proxy, answered, error, call):
    def respond(number, _sent):
        return WORKING if number <= answered else BAD_GATEWAY

    assert await through_proxy(respond, call) == (error, 4)


async def test_proxy_that_cuts_off_long_polls_does_not_use_up_the_patience(through_proxy):
    def respond(number, sent):
        if b'"wait_s": 20' in sent:
            return answer(b"<html>", status="504 Gateway Timeout")
        return COMPLETED if number > 30 else WORKING

    assert await through_proxy(respond, lambda node: node.ask("a/b", "hi")) == ("done", 31)
