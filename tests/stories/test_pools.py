"""Pools of real nodes: among peers with a label, and in a fleet at a real nats-server."""

import json
import signal
import subprocess
import time
import urllib.error
import urllib.request
from collections import Counter

import pytest

from akshi_mesh.features.client import operations as clients
from akshi_mesh.features.pool import operations as pools
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from testnet.fleet import running_fleet
from testnet.processes import COMMAND, NodeProcess, Testnet
from tests.brokers import needs_broker
from tests.promises.world import Node

pytestmark = pytest.mark.slow

WAIT_S = 120.0
CLERK = """
import time
import akshi

def answer(task):
    if task.text == "ask":
        return "NAME heard " + task.ask("Sure?").text
    if task.text.startswith("sleep "):
        time.sleep(float(task.text[6:]))
    return f"NAME {len(task.text)}"
"""
ASKER = """
import akshi

def answer(task):
    try:
        sent = akshi.a2a.send(task.text, "hello")
    except akshi.Fault as refusal:
        return f"not asked: {refusal}"
    ended = akshi.a2a.wait([sent], 100_000)
    return ended.text if ended.completed and ended.id == sent else f"failed: {ended.why}"
"""


def agent(directory, name, source, more):
    path = directory / f"{name}-{abs(hash(source))}.py"
    path.write_text(source)
    return f'[[agents]]\nname = "{name}"\nsource = "{path}"\n{more}\n'


def clerk(directory, node):
    return agent(directory, "clerk", CLERK.replace("NAME", node), "[agents.limits]\nworkers = 1")


def run(node, *arguments, typed=""):
    command = [*COMMAND, *arguments, "--home", str(node.home.path)]
    return subprocess.run(command, input=typed, capture_output=True, text=True, check=False)


def ask(node, target, text="hello", **options):
    return node.client.ask(target, text, wait_s=WAIT_S, **options)


def ended(node, task):
    return node.client.call(tasks.wait, task["id"], wait_s=WAIT_S)


def eventually(look):
    until = time.monotonic() + WAIT_S
    while not (found := look()):
        assert time.monotonic() < until
        time.sleep(0.1)
    return found


def request(url, token, body=None):
    headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
    headers |= {"a2a-version": "1.0", "accept": "application/json"}
    asked = urllib.request.Request(url, body and json.dumps(body).encode(), headers)
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(asked, timeout=WAIT_S) as response:
        return json.load(response)


def rpc(url, token, method, **params):
    answer = request(url, token, {"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
    return answer["result"]


@pytest.fixture(scope="module")
def ann(tmp_path_factory):
    """A node that calls its peers bob and cy `gpu`; only bob is `one`."""
    directory = tmp_path_factory.mktemp("pool")
    rights = '[agents.capabilities]\na2a = true\n[agents.peers]\nallowed = ["@gpu/*", "@none/*"]'
    configs = {"ann": "[clients]\nport = 0\n" + agent(directory, "asker", ASKER, rights)}
    configs |= {name: clerk(directory, name) for name in ("bob", "cy")}
    nodes = [NodeProcess.create(name, directory / name, text) for name, text in configs.items()]
    with Testnet(nodes).running():
        nodes[0].client.call(trust.add, "bob", tags=["gpu", "one"])
        assert not run(nodes[0], "trust", "add", "cy", "--tag", "gpu").returncode
        for node in nodes:
            Node(node).wait_agents_ready()
        yield nodes[0]


def test_commands_send_to_a_pool_and_name_the_member(ann):
    sent = run(ann, "task", "send", "@one/clerk", "hello", "--json", "--timeout", "2m")
    task = json.loads(sent.stdout)
    assert (task["text"], task["pool"], task["peer"][:8]) == ("bob 5", "@one", "did:key:")
    assert "@one/clerk on bob" in run(ann, "task", "list").stdout
    assert "at bob of @one" in run(ann, "why", task["id"]).stdout
    empty = run(ann, "task", "send", "@none/clerk", "hello")
    assert empty.returncode
    error, hint = empty.stderr.splitlines()
    assert error == "akshi-node: error: no node has the tag none"
    assert hint.endswith("trust add PEER --tag none")
    wrong = run(ann, "task", "send", "@gpu/nobody", "hello", "--timeout", "2m")
    assert "refused: no member of @gpu takes it: 2 without an agent nobody" in wrong.stderr
    assert wrong.stderr.rstrip().endswith("agents list @gpu")
    eventually(lambda: "clerk" in run(ann, "agents", "list", "@gpu").stdout)


def test_a_chat_stays_with_its_member(ann):
    said = run(ann, "chat", "@gpu/clerk", typed="a\nbb\nccc\ndddd\n").stdout.split()
    assert (len(set(said[::2])), said[1::2]) == (1, ["1", "2", "3", "4"])
    (latest,) = ann.client.call(tasks.conversations, "@gpu/clerk", limit=1)
    assert latest["target"] == "@gpu/clerk"
    assert len(ann.client.call(tasks.turns, "@gpu/clerk", latest["context_id"])) == 8


def test_questions_and_long_texts_reach_the_member(ann):
    assert ask(ann, "@gpu/clerk", "ask", on_question=lambda _: "yes").endswith(" heard yes")
    assert ask(ann, "@gpu/clerk", "x" * 200_000).endswith(" 200000")


def test_an_agent_reaches_only_the_pools_of_its_list_and_of_its_scope(ann):
    assert ask(ann, "self/asker", "@gpu/clerk") in {"bob 5", "cy 5"}
    assert ask(ann, "self/asker", "@none/clerk") == "failed: no node has the tag none"
    for target in ("@one/clerk", "bob/clerk"):
        assert "is not in [agents.peers] allowed" in ask(ann, "self/asker", target)
    for cap, is_asked in (("a2a:@gpu/cl*", True), ("a2a:bob/clerk", False)):
        task = ann.client.call(tasks.send, "self/asker", "@gpu/clerk", scope=[cap])
        assert ended(ann, task)["text"].endswith(" 5") == is_asked


def test_a_program_reaches_its_pool_through_each_gateway_and_no_member_by_name(ann):
    assert (
        "add the name of an agent" in run(ann, "client", "add", "e", "--allow", "a2a:@gpu").stderr
    )
    made = ann.client.call(clients.add, "editor", allow=["a2a:@gpu/clerk"])
    (url,), token = made.client.urls, made.token
    root = url.removesuffix("/a2a/@gpu/clerk")
    message = {"messageId": "m-1", "role": "ROLE_USER", "parts": [{"text": "hello"}]}
    first = rpc(url, token, "SendMessage", message=message)["task"]
    assert rpc(url, token, "SendMessage", message=message)["task"]["id"] == first["id"]
    assert rpc(url, token, "GetTask", id=first["id"])["artifacts"] == first["artifacts"]
    assert [one["id"] for one in rpc(url, token, "ListTasks")["tasks"]] == [first["id"]]
    for number in range(2):
        message |= {"messageId": f"n-{number}", "contextId": first["contextId"]}
        again = rpc(url, token, "SendMessage", message=message)["task"]
        assert again["artifacts"] == first["artifacts"], "the same member"
    asked = {"model": "@gpu/clerk", "messages": [{"role": "user", "content": "hey"}]}
    chat = request(f"{root}/v1/chat/completions", token, asked)
    assert chat["choices"][0]["message"]["content"].endswith(" 3")
    tool = {"name": "ask_agent", "arguments": {"agent": "@gpu/clerk", "text": "hi"}}
    assert rpc(f"{root}/mcp", token, "tools/call", **tool)["content"][0]["text"].endswith(" 2")
    assert request(f"{url}/.well-known/agent-card.json", token)["name"] == "@gpu/clerk"
    for other in ("bob", "@one"):
        with pytest.raises(urllib.error.HTTPError, match="404") as refused:
            rpc(f"{root}/a2a/{other}/clerk", token, "SendMessage", message=message)
        refused.value.close()


@needs_broker
def test_a_fleet_shares_its_work_through_a_freeze_a_restart_and_a_drain(tmp_path):
    workers = ("g1", "g2", "g3")
    members = {"ci": ["ci"], "cpu": ["cpu"]} | {name: ["gpu"] for name in workers}
    configs = {name: clerk(tmp_path, name) for name in ("cpu", *workers)}
    with running_fleet(tmp_path, members, config=configs) as fleet:
        sender, (first, second, frozen) = fleet.nodes["ci"], map(fleet.nodes.get, workers)

        def send(text, **options):
            return sender.client.call(tasks.send, "@gpu/clerk", text, **options)

        def names(sent):
            return Counter(ended(sender, one)["text"].partition(" ")[0] for one in sent)

        def waits(task, why):
            return eventually(lambda: why in sender.client.call(tasks.get, task["id"])["why"])

        refused = ended(sender, send("hello"))
        assert refused["why"].endswith(" without the right a2a:clerk for this node")
        assert refused["hint"].endswith(f"trust add {fleet.did} --tag ci --allow a2a:clerk")
        for node in (first, second, frozen):
            assert not run(node, *refused["hint"].partition("akshi-node ")[2].split()).returncode

        frozen.process.send_signal(signal.SIGSTOP)
        try:
            sent = [send("sleep 1", message_id=f"job-{number}") for number in range(6)]
            sender.kill()
            sender.launch(listen="off")
            sender.wait_ready()
            assert send("sleep 1", message_id="job-5")["id"] == sent[5]["id"]
            done = names(sent)
        finally:
            frozen.process.send_signal(signal.SIGCONT)
        assert done.keys() <= {"g1", "g2"}
        for node in (first, second):
            listed = node.client.call(tasks.list_, state="TASK_STATE_COMPLETED", limit=100)
            assert len(listed) == done[node.name]

        for node in (second, frozen):
            node.client.call(pools.drain)
        long = send("sleep 3")
        eventually(lambda: sender.client.call(tasks.get, long["id"])["delivery"] == "acknowledged")
        assert "can be stopped" in run(first, "fleet", "drain").stdout
        assert first.client.call(tasks.get, long["id"])["state"] == "TASK_STATE_COMPLETED"
        waiting, cancelled = send("hello"), send("hello")
        waits(waiting, "no member of @gpu takes it: 3 draining")
        eventually(lambda: run(sender, "agents", "list", "@gpu").stdout.count(" draining ") == 3)
        assert "stored here until a member has room" in run(sender, "why", waiting["id"]).stdout
        assert "@gpu/clerk" in run(sender, "task", "list", "--state", "submitted").stdout
        assert sender.client.call(tasks.cancel, cancelled["id"])["final"]
        assert "fleet resume" in run(frozen, "status", "--json").stdout
        assert not run(frozen, "fleet", "resume").returncode
        assert names([waiting]) == {"g3": 1}
        assert not fleet.nodes["cpu"].client.call(tasks.list_, limit=10)

        nobody = sender.client.call(tasks.send, "@tpu/clerk", "hello")
        waits(nobody, "no node has the tag tpu")
        hint = sender.client.call(tasks.get, nobody["id"])["hint"]
        assert hint.endswith("on the registrar: akshi-node fleet invite --tag tpu")
        assert not run(fleet.registrar, *hint.rpartition("akshi-node ")[2].split()).returncode


@needs_broker
def test_the_queue_group_finds_a_member_that_no_roll_names(tmp_path):
    members = {"ci": ["ci"], "g1": ["gpu"]}
    with running_fleet(tmp_path, members, config={"g1": clerk(tmp_path, "g1")}) as fleet:
        fleet.allow("a2a:clerk", tag="ci")
        fleet.registrar.kill()
        assert ask(fleet.nodes["ci"], "@gpu/clerk") == "g1 5"
