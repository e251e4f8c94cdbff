"""On a real node whose model refuses connections, reminders arrive and scheduled runs wait."""

import pytest

from akshi_mesh.features.task import operations as tasks
from tests.http_server import LoopbackServer
from tests.obedient_model import ROUTE, obedient_model
from tests.promises import world
from tests.testnet.pair import reserved_port

pytestmark = pytest.mark.slow


def test_run_waits_for_its_model_and_is_told_its_schedules_zone():
    with world.directory() as directory, reserved_port() as reserved, obedient_model() as model:
        port = reserved.getsockname()[1]
        node = world.node(directory, "ann", ROUTE.format(port=port))
        node.must("agents", "add", "assistant")

        def unread():
            return [post["text"] for post in node.process.client.call(tasks.unread)]

        with world.running(node):
            add = ("schedule", "add", "assistant", "--at", "in 0.1s", "--timezone", "Asia/Tokyo")
            assert "JST" in node.must(*add, "Plan my day").out
            node.must(*add, "Get up", "--remind")
            logs = ("agents", "logs", "assistant")
            world.wait_until(lambda: "waits for its model" in node.must(*logs).out, "the wait")
            assert unread() == ["Reminder: Get up"]
            server = LoopbackServer(model.RequestHandlerClass, port)
            server.requests = []
            server.tools_refusal = ""
            server.reply_to = lambda _prompt: {"content": "Start early."}
            with server:
                world.wait_until(lambda: len(unread()) == 2, "the result")
            assert unread()[1] == "Start early."
    assert ", Asia/Tokyo]" in server.requests[0]["messages"][-1]["content"]
