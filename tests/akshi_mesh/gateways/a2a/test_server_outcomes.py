"""A `url` agent or a hosted A2A server passes on its server's outcome, and all of its result."""

import json
import shutil
import sys
from collections import Counter

import pytest
from starlette.responses import PlainTextResponse

from akshi_mesh.client import InputRequired
from akshi_mesh.features.task import operations as task_operations
from tests.akshi_mesh.gateways.a2a import order_server
from tests.akshi_mesh.gateways.a2a.external_server import server_agent, serving
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

AGENTS = pytest.mark.parametrize("agent", ["self/remote", "self/streams", "self/polled"])
bad_gateways = Counter()  # by method, how many of the next responses the proxy replaces


def behind_proxy(url):
    """The server gets every request, but a proxy may answer with an error in its place."""
    application = order_server.application(url)

    async def discard(_):
        pass

    async def proxy(scope, receive, send):
        if scope.get("method") != "POST":
            return await application(scope, receive, send)
        body = b""
        while (event := await receive()).get("more_body"):
            body += event["body"]
        event["body"] = body + event["body"]
        method = json.loads(event["body"])["method"]

        async def again():
            return event

        if not bad_gateways[method]:
            return await application(scope, again, send)
        bad_gateways[method] -= 1
        await application(scope, again, discard)
        return await PlainTextResponse("Gateway Timeout", 504)(scope, again, send)

    return proxy


@pytest.fixture(scope="module")
def node():
    with world.directory() as parent, serving(behind_proxy) as url:
        (folder := parent / "orders").mkdir()
        shutil.copy(order_server.__file__, folder)
        config = server_agent("remote", url)
        for kind in ("streams", "polled"):
            config += (
                f'[[agents]]\nname = "{kind}"\ntier = 2\nsource = "{folder}"\n'
                f"command = {json.dumps([sys.executable, 'order_server.py', kind])}\n"
                f"a2a_port = {order_server.PORT}\n[agents.limits]\nmemory_mb = 512\n"
            )
        node = world.node(parent, "ada", config)
        with world.running(node):
            yield node


@AGENTS
def test_batch_repeats_only_the_order_that_surely_failed(node, agent, tmp_path):
    orders = [f"{word} {agent}" for word in ("reject", "doubt", "forget", "fail")]
    (tmp_path / "orders.txt").write_text("\n".join(orders))
    output = tmp_path / "results.jsonl"
    options = ("--retries", "2", "--output", str(output))
    done = node.type("task", "map", agent, str(tmp_path / "orders.txt"), *options)
    received = [node.ask(agent, f"count {order}")["text"] for order in orders]
    assert received == ["1", "1", "1", "3"], done
    results = [json.loads(line) for line in output.read_text().splitlines()]
    outcomes = [node.must("task", "get", "--json", result["id"]).out for result in results]
    outcomes = [json.loads(outcome)["outcome"] for outcome in outcomes]
    assert outcomes == ["rejected", "unknown", "unknown", "failed"]
    assert "sold out" in json.dumps(results[0])


@AGENTS
def test_result_has_the_artifact_and_the_status_message(node, agent):
    assert node.ask(agent, "both")["text"] == "Order 7\nTwo items are missing."


@AGENTS
def test_question_has_the_files_that_are_new(node, agent):
    client = node.process.client
    with pytest.raises(InputRequired) as first:
        client.ask(agent, "ask")
    said, file = first.value.task["question"]["message"]["parts"]
    assert (said, file["filename"]) == ({"text": "Sign it?"}, "a.bin")
    assert client.download(first.value.task["id"], file) == order_server.DRAFT
    with pytest.raises(InputRequired) as second:
        client.reply(first.value.task["id"], "again")
    assert second.value.task["question"]["message"]["parts"] == [{"text": "Sure?"}]


def test_order_whose_response_a_proxy_lost_is_found_at_the_server(node):
    bad_gateways.update(SendMessage=1, GetTask=2)
    assert node.ask("self/remote", "reject lost")["outcome"] == "rejected"
    assert not +bad_gateways


def test_order_that_cannot_be_found_after_a_proxy_error_is_unknown(node):
    bad_gateways.update(SendMessage=1, ListTasks=1)
    assert node.ask("self/remote", "both lost")["outcome"] == "unknown"


def test_order_that_times_out_while_the_server_has_it_is_unknown(node):
    client = node.process.client
    node.ask("self/remote", "both")  # the agent has started before the time runs
    task = client.call(task_operations.send, "self/remote", "hang", expires_s=10)
    ended = client.call(task_operations.wait, task["id"], wait_s=world.WAIT_S)
    assert (ended["outcome"], ended["result"]["metadata"]["inDoubt"]) == ("unknown", True)


def test_order_that_is_cancelled_while_the_server_has_it_is_unknown(node):
    task = node.process.client.send("self/remote", "hang again")
    world.wait_until(lambda: node.ask("self/remote", "count hang again")["text"] == "1", "order")
    task.cancel()
    ended = node.process.client.call(task_operations.wait, task.id, wait_s=world.WAIT_S)
    assert (ended["state"], ended["outcome"]) == ("TASK_STATE_CANCELED", "unknown")
