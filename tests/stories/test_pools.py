"""Pools of real nodes: among tagged peers, and in a fleet with a real nats-server."""

import json
import os
import re
import signal
import time
import urllib.error
import urllib.request
from collections import Counter
from contextlib import contextmanager, suppress

import pytest

from akshi_mesh.features.agents.packages.format import WantedLimits
from akshi_mesh.features.client import operations as clients
from akshi_mesh.features.directory import operations as machines_api
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.pool import operations as pools
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from akshi_mesh.process.home import Home
from sync.support import RELEASE
from testnet.processes import COMMAND, NodeProcess, Testnet
from tests import forks
from tests.akshi_mesh.features.deploy.packing import package, states
from tests.brokers import needs_broker
from tests.forks import ForkedNode, running_fleet
from tests.promises.world import Node
from tests.strict_providers import TEXT, serving_providers

pytestmark = pytest.mark.slow("extended")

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
THINKER = """
import time
import akshi

def answer(task):
    time.sleep(float(task.text))
    return akshi.inference.prompt("Sky?").text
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
    return forks.run(command, input=typed.encode(), timeout=WAIT_S)


def ask(node, target, text="hello", **options):
    return node.client.ask(target, text, wait_s=WAIT_S, **options)


def ended(node, task):
    return node.client.call(tasks.wait, task["id"], wait_s=WAIT_S)


def eventually(poll):
    until = time.monotonic() + WAIT_S
    while not (found := poll()):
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
    """A node that tags its peers bob and cy as `gpu`, and only bob as `one`."""
    directory = tmp_path_factory.mktemp("pool")
    rights = '[agents.capabilities]\na2a = true\n[agents.peers]\nallowed = ["@gpu/*", "@none/*"]'
    configs = {"ann": "[clients]\nport = 0\n" + agent(directory, "asker", ASKER, rights)}
    configs |= {name: clerk(directory, name) for name in ("bob", "cy")}
    nodes = [ForkedNode.create(name, directory / name, text) for name, text in configs.items()]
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


def test_pool_chat_stays_with_one_member(ann):
    said = run(ann, "chat", "@gpu/clerk", typed="a\nbb\nccc\ndddd\n").stdout.split()
    assert (len(set(said[::2])), said[1::2]) == (1, ["1", "2", "3", "4"])
    (latest,) = ann.client.call(tasks.conversations, "@gpu/clerk", limit=1)
    assert latest["target"] == "@gpu/clerk"
    assert len(ann.client.call(tasks.turns, "@gpu/clerk", latest["context_id"])) == 8


def test_questions_and_long_text_reach_pool_member(ann):
    assert ask(ann, "@gpu/clerk", "ask", on_question=lambda _: "yes").endswith(" heard yes")
    assert ask(ann, "@gpu/clerk", "x" * 200_000).endswith(" 200000")


def test_agent_reaches_only_pools_in_its_allowlist_and_scope(ann):
    assert ask(ann, "self/asker", "@gpu/clerk") in {"bob 5", "cy 5"}
    assert ask(ann, "self/asker", "@none/clerk") == "failed: no node has the tag none"
    for target in ("@one/clerk", "bob/clerk"):
        assert "is not in [agents.peers] allowed" in ask(ann, "self/asker", target)
    for cap, is_asked in (("a2a:@gpu/cl*", True), ("a2a:bob/clerk", False)):
        task = ann.client.call(tasks.send, "self/asker", "@gpu/clerk", scope=[cap])
        assert ended(ann, task)["text"].endswith(" 5") == is_asked


def test_client_reaches_pool_through_each_gateway_but_no_member_directly(ann):
    assert "add an agent name" in run(ann, "client", "add", "e", "--allow", "a2a:@gpu").stderr
    made = ann.client.call(clients.add, "editor", allow=["a2a:@gpu/clerk"])
    (url,), token = made.client.urls, made.token
    root = url.removesuffix("/a2a/@gpu/clerk")
    message = {"messageId": "m-1", "role": "ROLE_USER", "parts": [{"text": "hello"}]}
    first = rpc(url, token, "SendMessage", message=message)["task"]
    assert rpc(url, token, "SendMessage", message=message)["task"]["id"] == first["id"]
    assert rpc(url, token, "GetTask", id=first["id"])["artifacts"] == first["artifacts"]
    assert [task["id"] for task in rpc(url, token, "ListTasks")["tasks"]] == [first["id"]]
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


@contextmanager
def joining(directory):
    """Yield a function that runs a member's join command. Its node stops when the block ends."""
    pids = {}

    def join(name, line, config=None):
        node = NodeProcess(name, Home(directory / name), directory / name / "runtime.toml")
        if config is not None:  # as the image of a machine with a model has it
            NodeProcess.create(name, node.home.path, f'[mesh]\nlisten = "off"\n{config}')
        joined = run(node, "join", "--name", name, "--accept", "--start", typed=line)
        assert not joined.returncode, joined.stderr
        pids[name] = node.client.call(node_api.status)["pid"]
        return node

    try:
        yield join, pids
    finally:
        for pid in pids.values():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


@pytest.fixture(scope="module")
def acme(tmp_path_factory):
    """A registrar that has deployed `clerk` to five members. g5 came later, and has no model."""
    directory = tmp_path_factory.mktemp("acme")
    with (
        serving_providers() as models,
        running_fleet(directory, {}, registrar="hq") as fleet,
        joining(directory) as (join, pids),
    ):
        hq, route = Node(fleet.registrar), models.route("small", "ollama", "qwen3")
        rights = "--allow a2a:clerk --deploy clerk --cap inference --errors"
        line = hq.must("fleet", "invite", "--tag", "gpu", "--uses", "5", *rights.split()).out
        config = f'[router]\ndefault_route = "small"\n{route}'
        members = {name: join(name, line, config) for name in ("g1", "g2", "g3", "g4")}
        limits = WantedLimits(workers=1)
        file = package(directory, "clerk", "1", "inference", source=THINKER, limits=limits)
        hq.must("agents", "deploy", file, "--to", "@gpu", "--wait", "600")
        members["g5"] = join("g5", line)
        wanted = dict.fromkeys(members, "running 1")
        eventually(lambda: states(hq.must("deploy", "status", "--json").objects[0]) == wanted)
        yield hq, members, pids, lambda name: join(name, line)


@needs_broker
def test_member_without_model_is_reported_by_every_status_command(acme):
    hq, members, *_ = acme
    shown = hq.must("deploy", "status").out
    assert re.findall(r"(g\d) +unable +1 +lacks its model", shown) == ["g5"]
    assert "to see what the agent is missing, on g5, run: " in hq.must("deploy", "status").err
    assert re.search(r"g5/clerk +no-model", hq.must("agents", "list", "@gpu").out)
    assert "this node has no model" in hq.must("agents", "logs", "g5/clerk").out
    for words in (["list"], ["show", "clerk"]):
        assert "models add" in Node(members["g5"]).must("agents", *words).err
    findings = Node(members["g5"]).type("doctor", "--json").objects[0]["findings"]
    assert [finding["remedy"] for finding in findings if finding["what"] == "agent clerk"] == [
        "akshi-node models add PROVIDER"
    ]

    def worst():
        first = hq.process.client.call(machines_api.machines).machines[0]
        return first.name.startswith("g5") and first.agents and first

    machine = eventually(worst)
    assert (machine.agents[0].health.state, machine.release) == ("no-model", RELEASE)


@needs_broker
def test_deployer_reads_agent_errors_only_with_permission(acme):
    hq, members, *_ = acme
    assert hq.ask("g1/clerk", "soon")["state"] == "TASK_STATE_FAILED"
    assert "ValueError" in hq.must("agents", "logs", "g1/clerk").out
    member = Node(members["g1"])
    member.must("deploy", "deny", "@registrar")
    member.must("deploy", "allow", "hq", "--agent", "clerk")
    refused = hq.type("agents", "logs", "g1/clerk")
    assert (refused.code, refused.out) == (3, "")
    assert refused.err.endswith("deploy allow fleet --tag registrar --agent clerk --errors\n")
    member.must(*refused.err.rpartition("akshi-node ")[2].split())
    hq.must("agents", "logs", "g1/clerk")
    hint = hq.ask("@gpu/other", "0")["hint"]
    assert hint.endswith("trust add fleet --tag registrar --allow a2a:other")


@needs_broker
def test_a_pool_drains_and_resumes(acme):
    hq, members, *_ = acme
    nodes, sender = [Node(member) for member in members.values()], hq.process
    for node in nodes[1:]:
        node.process.client.call(pools.drain)
    long = sender.client.call(tasks.send, "@gpu/clerk", "2")
    eventually(lambda: sender.client.call(tasks.get, long["id"])["delivery"] == "acknowledged")
    assert "can be stopped" in nodes[0].must("fleet", "drain").out
    assert members["g1"].client.call(tasks.get, long["id"])["state"] == "TASK_STATE_COMPLETED"
    waiting = sender.client.call(tasks.send, "@gpu/clerk", "0")
    why = "no member of @gpu takes it: 5 draining"
    eventually(lambda: why in sender.client.call(tasks.get, waiting["id"])["why"])
    assert hq.must("agents", "list", "@gpu").out.count(" draining ") == 5
    assert "queued here until a pool member has capacity" in hq.must("why", waiting["id"]).out
    assert "@gpu/clerk" in hq.must("task", "list", "--state", "submitted").out
    assert "fleet resume" in nodes[0].must("status", "--json").out
    for node in nodes:
        node.must("fleet", "resume")
    assert ended(sender, waiting)["text"] == TEXT

    nobody = sender.client.call(tasks.send, "@tpu/clerk", "hello")
    eventually(lambda: "no node has the tag" in sender.client.call(tasks.get, nobody["id"])["why"])
    hint = sender.client.call(tasks.get, nobody["id"])["hint"]
    assert hint.endswith("on the registrar: akshi-node fleet invite --tag tpu")
    hq.must(*hint.rpartition("akshi-node ")[2].split())
    assert sender.client.call(tasks.cancel, nobody["id"])["final"]


@needs_broker
def test_pool_completes_tasks_despite_unready_and_killed_members(acme):
    hq, members, pids, join_again = acme
    victim, send = members["g2"], ("task", "send", "@gpu/clerk", "--at-least-once", "--no-wait")
    sent = [hq.must(*send, "1", "--json").objects[0] for _ in range(40)]

    def at_work():
        """Return the tasks that the victim holds while it is suspended."""
        found = victim.client.call(tasks.list_, state="open", limit=9)
        os.kill(pids["g2"], signal.SIGSTOP if found else signal.SIGCONT)
        held = [
            task for task in found if not hq.process.client.call(tasks.get, task["id"])["final"]
        ]
        os.kill(pids["g2"], signal.SIGKILL if held else signal.SIGCONT)
        return held

    lost = eventually(at_work)
    del pids["g2"]
    done = {task["id"]: ended(hq.process, task) for task in sent}
    assert Counter((task["state"], task["text"]) for task in done.values()) == {
        ("TASK_STATE_COMPLETED", TEXT): 40
    }
    assert not members["g5"].client.call(tasks.list_, limit=1)
    machines = hq.process.client.call(machines_api.machines).machines
    (killed,) = (machine for machine in machines if machine.name.startswith("g2"))
    assert killed.seen_ms
    assert any(done[task["id"]]["peer"] != killed.did for task in lost), "a task has moved"
    back = join_again("g2")  # as its start script does
    eventually(lambda: not back.client.call(tasks.list_, state="open", limit=1))
    assert {task["id"]: ended(hq.process, task)["peer"] for task in sent} == {
        task_id: task["peer"] for task_id, task in done.items()
    }


@needs_broker
def test_queue_group_finds_member_without_member_list(tmp_path):
    members = {"ci": ["ci"], "g1": ["gpu"]}
    with running_fleet(tmp_path, members, config={"g1": clerk(tmp_path, "g1")}) as fleet:
        fleet.allow("a2a:clerk", tag="ci")
        fleet.registrar.kill()
        assert ask(fleet.nodes["ci"], "@gpu/clerk") == "g1 5"


@needs_broker
@pytest.mark.job("night")
def test_request_all_finds_unlinked_members_and_warns_without_the_registrar(tmp_path):
    with running_fleet(tmp_path, {}, registrar="hq") as fleet, joining(tmp_path) as (join, _):
        invite = ("fleet", "invite", "--tag", "lab", "--tag", "all", "--uses", "2")
        line = Node(fleet.registrar).must(*invite).out
        echo = agent(tmp_path, "echo", "def answer(task):\n    return task.parts", "")
        first, second = (join(name, line, echo) for name in ("a", "b"))
        (name,) = first.client.call(tasks.recipients, "@lab/echo")["targets"].keys() - {"self"}
        assert name.startswith("b@")
        Node(second).must("trust", "add", name[2:], "--tag", "lab", "--allow", "a2a:echo")
        assert first.client.request_all("@lab/echo", 1, wait_s=WAIT_S) == {name: 1, "self": 1}
        fleet.registrar.kill()
        with pytest.warns(RuntimeWarning, match="nodes may be missing"):
            assert first.client.request_all("@all/echo", 2, wait_s=WAIT_S) == {name: 2, "self": 2}
