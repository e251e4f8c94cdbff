"""A node's resident memory levels off under a long, mixed workload."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as tasks
from bench.real_work import AGENTS, model_server
from bench.web_server import web_server
from testnet.processes import NodeProcess, Testnet, agent

pytestmark = [pytest.mark.slow("night"), pytest.mark.timeout(3_600)]

TASKS = 10_000
ROUNDS = 20
IN_FLIGHT = 8
GROWTH_PER_TASK_MAX_BYTES = 1_000
WAIT_S = 300

WORKER = """
import akshi

def answer(task):
    kind, _, argument = task.text.partition(" ")
    if kind == "prompt":
        return akshi.inference.prompt(argument, stream=True).text
    if kind == "fetch":
        return akshi.http.fetch(argument).text
    if kind == "post":
        return akshi.http.fetch(argument, method="POST").text
    if kind == "store":
        akshi.journal.append("seen", akshi.filesystem.read_file("/notes/a.md").decode() + argument)
        return str(akshi.database.query("SELECT ?", argument))
    if kind == "delegate":
        return akshi.a2a.wait([akshi.a2a.send("self/echo", argument)], 60_000).text
    if kind == "ask":
        return task.ask(argument).text
    if kind == "file":
        return [akshi.files.part(argument.encode().ljust(100_000), "out.bin")]
    raise ValueError(argument)
"""

CONFIG = """
[[router.routes]]
name = "m"
provider = "openai"
model = "m"
base_url = "{model}"

[[agents]]
name = "native"
source = "{root}/native"
tier = 2
command = ["python3", "agent.py"]
capabilities = {{ inference = true }}

[[agents]]
name = "poster"
source = "{root}/worker/agent.py"
capabilities = {{ http_fetch = true }}
approval = {{ http_fetch = true }}
endpoints = {{ allowed = ["private {web}"] }}

[[agents]]
name = "worker"
source = "{root}/worker/agent.py"
filesystem = {{ allowed = ["{root}/notes"] }}
endpoints = {{ allowed = ["private {web}"] }}
peers = {{ allowed = ["self/echo"] }}
[agents.capabilities]
inference = true
http_fetch = true
filesystem = true
journal = true
database = true
a2a = true
"""


@pytest.fixture
def web():
    with web_server() as port:
        yield f"http://127.0.0.1:{port}"


@pytest.fixture
def node(tmp_path, web):
    for name in ("worker", "native", "notes"):
        (tmp_path / name).mkdir()
    (tmp_path / "worker/agent.py").write_text(WORKER)
    (tmp_path / "notes/a.md").write_text("The rent is 940.")
    shutil.copy(AGENTS / "native_prompter.py", tmp_path / "native/agent.py")
    with model_server() as model:
        config = CONFIG.format(root=tmp_path, model=model, web=web) + agent("echo")
        node = NodeProcess.create("a", tmp_path / "home", config)
        with Testnet([node]).running():
            yield node


def run_task(client, web, number):
    """Run one of twelve kinds of task. Inputs differ, so that a cache keyed by them would grow."""

    def send(name, text, expected="COMPLETED", **options):
        task = client.call(tasks.send, f"self/{name}", text, wait_s=WAIT_S, **options)
        assert task["state"] == f"TASK_STATE_{expected}", task["why"]
        return task["id"]

    match number % 12:
        case 0:
            send("echo", f"turn {number}", context_id=f"conversation-{number // 60}")
        case 1:
            assert "".join(client.stream("self/worker", "prompt tokens 5 0"))
        case 2:
            send("worker", f"fetch {web}/{number}")
        case 3:
            send("worker", f"store {number}")
        case 4:
            send("worker", f"delegate {number}")
        case 5:
            assert client.reply(send("worker", f"ask {number}", "INPUT_REQUIRED"), "yes") == "yes"
        case 6:
            client.call(tasks.cancel, send("worker", f"ask {number}", "INPUT_REQUIRED"))
        case 7:
            send("worker", f"fail {number}", "FAILED")
        case 8:
            send("worker", f"file {number}")
        case 9:
            send("native", "wait 0")
        case 10:
            post_with_approval(client, f"{web}/{number}/order")
        case 11:
            send("echo", str(number) * 2_000)
            client.call(node_api.status)


def post_with_approval(client, url):
    task = client.call(tasks.send, "self/poster", f"post {url}")
    approved = 0
    while not task["final"]:
        for request in client.call(approvals.list_):
            if url in str(request):
                hashes = [bytes.fromhex(request["hash"])]
                client.call(approvals.answer, [request["id"]], hashes=hashes, decision="approve")
                approved += 1
        task = client.call(tasks.wait, task["id"], wait_s=0.2)
    assert (task["state"], approved) == ("TASK_STATE_COMPLETED", 1), task


def resident_bytes(pid):
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmRSS:")[2].split()[0]) * 1024


def test_resident_memory_levels_off(node, web):
    client = node.client
    per_round = TASKS // ROUNDS
    resident = {}
    with ThreadPoolExecutor(IN_FLIGHT) as threads:
        for done in range(per_round, TASKS + 1, per_round):
            numbers = range(done - per_round, done)
            list(threads.map(lambda number: run_task(client, web, number), numbers))
            resident[done] = resident_bytes(node.process.pid)
            print(f"{done} tasks: {resident[done] / 1e6:.2f} MB", flush=True)

    growth = (resident[TASKS] - resident[TASKS // 2]) / (TASKS // 2)
    print(f"second half: {growth:.0f} bytes per task")
    assert growth < GROWTH_PER_TASK_MAX_BYTES
