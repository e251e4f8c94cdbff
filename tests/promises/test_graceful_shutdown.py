"""A graceful shutdown loses nothing. After a crash, prompts are retried but POSTs are not."""

import json
import os
import signal
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.spend import operations as spend
from akshi_mesh.features.task import operations as tasks
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import HOSTILE, WAIT_S, agent, wait_until

pytestmark = pytest.mark.slow("processes")

WORDS = ("Air scatters blue light ", "more than red.")
ROUTE = """
[router]
default_route = "m"
[[router.routes]]
name = "m"
provider = "ollama"
base_url = "{url}"
model = "m"
concurrency = 10
price_in = "1.00EUR"
price_out = "1.00EUR"
"""
RULES = """
[agents.endpoints]
allowed = ["private POST {url}"]
[agents.spend]
daily = "5.00EUR"
"""


class Handler(QuietHandler):
    """Acts as a model and a shop, and finishes no response until the test allows it."""

    def do_POST(self):
        body = self.read_body().decode()
        is_model = self.path == "/api/chat"
        self.server.asked.append(json.loads(body)["messages"][0]["content"] if is_model else body)
        if body == "never":
            self.rfile.read()  # until the node hangs up
            return
        first, last = self.server.words
        with suppress(OSError):
            self.send_response(200)
            self.end_headers()
            self._say({"message": {"role": "assistant", "content": first}, "done": False})
            self.server.may_answer.wait(WAIT_S)
            self._say({"message": {"role": "assistant", "content": last}, "done": False})
            self._say(
                {"done": True, "done_reason": "stop", "prompt_eval_count": 3, "eval_count": 9}
            )

    def _say(self, event):
        self.wfile.write(json.dumps(event).encode() + b"\n")


class Server(LoopbackServer):
    def __init__(self):
        super().__init__(Handler)
        self.asked, self.may_answer, self.words = [], threading.Event(), WORDS

    def wait_asked(self, count):
        wait_until(lambda: len(self.asked) >= count, f"{count} requests")

    def post(self, body):
        return ["http-fetch.fetch", json.dumps({"url": self.url, "method": "POST", "body": body})]


@pytest.fixture
def server():
    with Server() as server:
        yield server
        server.may_answer.set()


@contextmanager
def running_node(server, *, rules="", names=("caller",), process=world.ForkedNode):
    capabilities = ("inference", "http_fetch", "database")
    config = ROUTE.format(url=server.url)
    for name in names:
        config += agent(
            name,
            HOSTILE / "caller.wasm",
            capabilities=capabilities,
            settings="restart_backoff_secs = 0.01\nlabels = false",
        )
        config += RULES.format(url=server.url) + rules
    with world.directory() as directory:
        node = world.node(directory, "host", config, process=process)
        with world.running(node):
            try:
                yield node
            finally:
                server.may_answer.set()


def prompt(text, **more):
    return ["inference.prompt", json.dumps({"prompt": text, **more})]


def send(node, *calls, to="caller"):
    return node.process.client.call(tasks.send, f"self/{to}", json.dumps(calls))["id"]


def answers(node, task_id):
    """Return the outcome of each of a task's calls: `ok`, or its fault code."""
    task = node.process.client.call(tasks.wait, task_id, wait_s=WAIT_S)
    assert task["state"] == "TASK_STATE_COMPLETED", task
    return [answer.get("code", "ok") for answer in json.loads(task["text"])]


def send_twenty(node, server):
    """Start ten tasks that wait for the model and ten that wait for a POST. Each then
    POSTs again.
    """
    firsts = [prompt(f"prompt {n}") for n in range(10)] + [
        server.post(f"post {n}") for n in range(10)
    ]
    ids = [send(node, first, server.post(f"then {n}")) for n, first in enumerate(firsts)]
    server.wait_asked(20)
    return ids


def start_again(node):
    node.process.process.wait(WAIT_S)
    node.start()


@pytest.mark.parametrize("command", ["restart", "agents restart caller"])
def test_restart_waits_for_calls_in_flight(server, command):
    process = world.NodeProcess if command == "restart" else world.ForkedNode
    with running_node(server, process=process) as node, ThreadPoolExecutor() as pool:
        ids = send_twenty(node, server)
        typed = pool.submit(node.must, *command.split())
        node.wait_event("node.draining" if command == "restart" else "agent.draining")
        server.may_answer.set()
        assert "prompt m of caller (10 times)" in typed.result().err
        assert f"POST {server.url} of caller (10 times)" in typed.result().err
        assert [answers(node, task_id) for task_id in ids] == [["ok", "ok"]] * 20
        assert len(server.asked) == len(set(server.asked)) == 40


@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 0), (signal.SIGINT, 130)])
def test_signal_drains_calls_in_flight_and_starts_no_new_ones(server, number, code):
    with running_node(server) as node:
        ids = send_twenty(node, server)
        os.kill(node.pid, number)
        node.wait_event("node.draining")
        assert "the node is shutting down, and waiting for: POST" in node.must("status").err
        server.may_answer.set()
        assert node.process.process.wait(WAIT_S) == code
        assert len(server.asked) == 20
        node.start()
        assert [answers(node, task_id) for task_id in ids] == [["ok", "ok"]] * 20
        assert len(server.asked) == len(set(server.asked)) == 40


def sigkill(node):
    node.process.kill()
    node.start()


def second_signal(node):
    os.kill(node.pid, signal.SIGTERM)
    node.wait_event("node.draining")
    os.kill(node.pid, signal.SIGTERM)
    node.wait_event("node.cut_off")
    start_again(node)


def stop_and_resume(node):
    node.must("stop")
    start_again(node)
    assert "20 tasks are paused; to resume them: " in node.must("status").err
    assert node.must("task", "resume", "--all").out == "resumed 20 tasks\n"


@pytest.mark.parametrize("cut_off", [sigkill, second_signal, stop_and_resume])
def test_lost_prompts_are_retried_and_charged_but_posts_are_not_repeated(server, cut_off):
    with running_node(server) as node:
        ids = send_twenty(node, server)
        cut_off(node)
        server.may_answer.set()
        assert [answers(node, task_id) for task_id in ids] == [["ok", "ok"]] * 10 + [
            ["unknown", "ok"]
        ] * 10
        assert Counter(text.split()[0] for text in server.asked) == {
            "prompt": 20,
            "post": 10,
            "then": 20,
        }
        payments = node.process.client.call(spend.payments, limit=100)
        assert Counter(payment.standing for payment in payments) == {
            "aborted_unknown": 10,
            "committed": 10,
        }
        assert "cancel" not in node.must("task", "get", ids[-1]).out


def test_retried_prompt_needs_new_approval(server):
    def approve():
        wait_until(lambda: node.process.client.call(approvals.list_), "a question")
        (question,) = node.process.client.call(approvals.list_)
        node.must("approvals", "approve", question["id"])
        return question["id"]

    with running_node(server, rules="[agents.approval]\ninference = true\n") as node:
        task_id = send(node, prompt("hi"))
        first = approve()
        server.wait_asked(1)
        sigkill(node)
        server.may_answer.set()
        wait_until(lambda: node.process.client.call(approvals.list_), "a second question")
        assert server.asked == ["hi"]
        assert approve() != first
        assert answers(node, task_id) == ["ok"]


@pytest.mark.parametrize("again", [WORDS, ("Blue light is scattered most, ", "by the air.")])
def test_retried_stream_neither_repeats_nor_mixes_text(server, again):
    def text_so_far():
        return node.process.client.call(tasks.wait, task_id, wait_s=0.0, shown=0).get("piece", "")

    with running_node(server) as node:
        task_id = send(node, prompt("hi", stream=True), server.post("never"))
        wait_until(text_so_far, "the first words")
        node.must("agents", "stop", "caller")
        server.words = again
        server.may_answer.set()
        node.must("agents", "start", "caller")
        server.wait_asked(3)
        shown = "".join(WORDS) if again is WORDS else WORDS[0].strip()
        wait_until(lambda: len(text_so_far()) >= len(shown), "the text")
        assert text_so_far().strip() == shown
        node.must("stop")


def test_task_reruns_without_repeating_effects_after_worker_is_killed(server):
    calls = [
        ["database.execute", "CREATE TABLE orders (item TEXT)", "[]"],
        ["database.execute", "INSERT INTO orders VALUES ('tea')", "[]"],
        server.post("tea"),
    ]
    with running_node(server) as node:
        node.wait_agents_ready()
        workers = node.workers()  # the database process starts later
        task_id = send(node, *calls)
        server.wait_asked(1)
        for pid in workers:
            os.kill(pid, signal.SIGKILL)
        server.may_answer.set()
        assert answers(node, task_id) == ["ok"] * 3
        assert server.asked == ["tea"]
        node.wait_event("agent.worker_lost")


def test_task_resume_can_select_one_agents_held_tasks(server):
    with running_node(server, names=("caller", "other")) as node:
        first, second = (send(node, prompt(name), to=name) for name in ("caller", "other"))
        server.wait_asked(2)
        node.must("stop")
        start_again(node)
        server.may_answer.set()
        for wrong in ((), (first, "--all"), ("--agent", "nobody")):
            assert node.type("task", "resume", *wrong).code != 0
        (resumed,) = node.must("task", "resume", "--agent", "other", "--json").objects
        assert resumed == {"resumed": [second]}
        assert answers(node, second) == ["ok"]
        assert "is waiting for an operator" in node.must("task", "get", first).out
