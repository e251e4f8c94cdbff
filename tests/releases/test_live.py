"""A running node of the previous release works with the current one.

tests/stories/test_old_peers.py shows that an older one is refused.
"""

import itertools
import json
import random

import pytest

from akshi_mesh.process.machine_clock import wall_ms
from identity.keys import Did
from tests.memberships import Signers, members_of
from tests.releases.exchange import exchange, pair
from tests.releases.nodes import (
    PREVIOUS,
    VERSIONS,
    wait_for,
)
from tests.releases.record import (
    GUEST_CONFIG,
    add_agent,
    charge_call,
    deploy_guest,
    dialling,
    new_node,
    trust,
)

pytestmark = pytest.mark.slow("releases", first=True)

NIGHTLY = pytest.mark.job("night")
ECHO = '[[agents]]\nname = "echo"\nwasm_path = "echo.wasm"\n'


@pytest.mark.parametrize("is_listener_old", [True, False])
def test_tasks_entries_records_and_files_cross_in_both_directions(is_listener_old, tmp_path):
    new, old = new_node(tmp_path / "new"), new_node(tmp_path / "old", PREVIOUS)
    pair(new, old)
    listener, dialler = (old, new) if is_listener_old else (new, old)
    with listener.running("--listen", "127.0.0.1:0"), dialler.running(*dialling(listener)):
        exchange(new, old, "hello")
        for node in (new, old):
            node.calls("self/clerk", ["journal.append", "note", node.home.name])
        wait_for(lambda: len(new.texts("clerk") + old.texts("clerk")) == 4)
        assert new.post("peers")[0]["release"] == VERSIONS[PREVIOUS]
        assert old.post("peers")[0]["lacks"] == []


@pytest.mark.parametrize("is_registrar_old", [True, False])
@pytest.mark.job("releases_extended")
def test_mixed_release_fleet_deploys_and_uses_pool(is_registrar_old, tmp_path):
    new, old = new_node(tmp_path / "new"), new_node(tmp_path / "old", PREVIOUS)
    hq, member = (old, new) if is_registrar_old else (new, old)
    hq.command("fleet", "init", "--name", "acme", "--node-name", "hq", "--no-broker")
    add_agent(hq, GUEST_CONFIG)
    with hq.running("--listen", "127.0.0.1:0"):
        member.command("join", "--name", "gpu-1", typed=hq.command("fleet", "invite", "--tag=gpu"))
        trust(member, hq, "boss")
        rights = ("--agent=guest", "--cap=database", "--cap=journal")
        member.command("deploy", "allow", "boss", *rights)
        with member.running(*dialling(hq)):
            assert hq.ask("@gpu/echo", "ping") == "ping"
            hq.command(*deploy_guest(hq, "1", to="@gpu"))
            assert hq.calls("gpu-1/guest", ["journal.append", "note", "deployed"])


@pytest.mark.parametrize("member_dials", [True, False])
def test_fleet_member_works_with_paired_old_release(member_dials, tmp_path):
    new, old = new_node(tmp_path / "new"), new_node(tmp_path / "old", PREVIOUS)
    trust(new, old, "old")
    trust(old, new, "new")
    with members_of(new.home) as members:
        members.join(Signers(wall_ms()).chain(Did.parse(new.did).public_key, "ci"))
    listener, dialler = (old, new) if member_dials else (new, old)
    with listener.running("--listen", "127.0.0.1:0"), dialler.running(*dialling(listener)):
        assert (new.ask("old/echo", "ping"), old.ask("new/echo", "pong")) == ("ping", "pong")
        assert old.post("status")["refusals"] == {}


@NIGHTLY
def test_large_files_cross_relay_to_and_from_old_node(tmp_path):
    releases = {"near": None, "between": None, "far": PREVIOUS}
    near, between, far = nodes = [
        new_node(tmp_path / name, release) for name, release in releases.items()
    ]
    for node in nodes:
        (node.home / "runtime.toml").write_text("" if node is between else ECHO)
    for node, other in itertools.permutations(nodes, 2):
        trust(node, other, other.home.name)
    (tmp_path / "file.bin").write_bytes(content := random.Random(1).randbytes(5_000_000))
    with between.running("--listen", "127.0.0.1:0"):
        options = ("--listen", "off", *dialling(between))
        with near.running(*options), far.running(*options):
            for node, name in ((near, "far"), (far, "near")):
                file = ("--file", str(tmp_path / "file.bin"), "--timeout", "5m")
                node.command("task", "send", f"{name}/echo", "large", *file)
            assert {peer["name"]: peer["via"] for peer in near.post("peers")}["far"] == "between"
            assert all(peer["bytes_out"] > len(content) for peer in near.post("peers"))


LABELLED = """
[[agents]]
name = "careful"
source = "careful.py"
capabilities.a2a = true
peers.allowed = ["old/echo"]
labels = {}
"""
CAREFUL = """import akshi

def answer(task):
    for _ in range(2):
        text = akshi.a2a.wait([akshi.a2a.send("old/echo", "ping")], 600_000).text
    return text
"""


def test_old_release_accepts_labeled_task_and_labels_its_answer(tmp_path):
    new, old = new_node(tmp_path / "new"), new_node(tmp_path / "old", PREVIOUS)
    (new.home / "careful.py").write_text(CAREFUL)
    add_agent(new, LABELLED)
    trust(new, old, "old")
    trust(old, new, "new")
    with new.running("--listen", "127.0.0.1:0"), old.running(*dialling(new)):
        task = new.send("self/careful", "go")
        (question,) = wait_for(lambda: new.post("approvals_list", state="pending"))
        assert "private data from the agent old/echo" in question["why"]
        new.approve(question)
        assert new.answer(task) == "ping"


def test_old_release_as_own_device_approves_a_payment(tmp_path):
    new, old = new_node(tmp_path / "new"), new_node(tmp_path / "old", PREVIOUS)
    trust(new, old, "old")
    trust(old, new, "new")
    new.command("trust", "add", "old", "--approves", "--cap", "spend", "--budget", "9.00EUR")
    with new.running("--listen", "127.0.0.1:0"), old.running(*dialling(new)):
        task = old.send("new/clerk", json.dumps([charge_call("baker")]))
        question = old.question(task, "baker")
        old.approve(question)
        assert '"ok"' in old.answer(task)
        assert old.post("status")["refusals"] == {}


def test_old_operator_lists_and_answers_a_decision(tmp_path):
    new, old = new_node(tmp_path / "new"), new_node(tmp_path / "old", PREVIOUS)
    trust(new, old, "old")
    trust(old, new, "new")
    add_agent(new, f'[approval]\noperators = ["{old.did}"]\n')
    body = json.dumps(["PO-7\x1b[2K\u202e approved", {"left": 3}, 600])
    call = {"url": "http://task.akshi.internal/decide", "method": "POST", "body": body}
    with new.running("--listen", "127.0.0.1:0"), old.running(*dialling(new)):
        task_id = new.send("self/clerk", json.dumps([["http-fetch.fetch", json.dumps(call)]]))
        (request,) = wait_for(lambda: old.post("approvals_list"))
        lines = old.command("approvals", "list").splitlines()[1:]
        assert all(line.startswith("asks    | ") and line.isprintable() for line in lines)
        row = "".join(line.removeprefix("asks    | ") for line in lines)
        assert "on its unchecked text “PO-7" in row
        assert "left" in old.command("approvals", "show", request["id"])
        old.command("approvals", "approve", request["id"])
        assert old.did in new.answer(task_id)
        wait_for(lambda: old.post("approvals_show", id=request["id"])["answer_state"] == "counted")


def test_old_node_applies_the_peer_capability(tmp_path):
    new, old = new_node(tmp_path / "new"), new_node(tmp_path / "old", PREVIOUS)
    trust(new, old, "old")
    trust(old, new, "new")
    append = json.dumps([["journal.append", "note", "x"]])
    with new.running("--listen", "127.0.0.1:0"), old.running(*dialling(new)):
        assert new.ask("old/echo", "ping") == "ping"
        send = ("task", "send", "old/clerk", append, "--scope")
        assert "may not use journal" in new.command(*send, "database")
        assert "may not use" not in new.command(*send, "peer:old")
