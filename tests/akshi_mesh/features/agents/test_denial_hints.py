"""Denials name the command that resolves them and where to run it. Peers see agent health."""

import json
import random
import shlex
import subprocess
from contextlib import suppress

import pytest

from akshi_mesh.features.directory.messages import (
    ANSWER,
    ANSWER_BYTES_MAX,
    pack_answer,
    unpack_answer,
)
from akshi_mesh.features.directory.operations import AgentHealth
from akshi_mesh.storage.reason_texts import missing_right_in, missing_trust_in
from identity import cbor
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.base import NodeState
from sandbox.errors import MalformedInput
from sandbox.formats import json_cbor
from sandbox.formats.a2a.profile import Profile
from sandbox.gate import decide, read_request
from sandbox.hostcall import Call
from sandbox.rules.remedies import allow_command, trust_command
from testnet.processes import COMMAND
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

SOURCE = """import akshi
def answer(task):
    akshi.journal.append("note", task.text)
    akshi.database.query("SELECT 1")
    return "noted"
"""


@pytest.fixture(scope="module")
def mesh():
    with world.directory() as parent:
        config = "[clients]\nport = 0\n"
        for name, capabilities in (("clerk", ["journal", "database"]), ("poor", ["database"])):
            (parent / f"{name}.py").write_text(SOURCE)
            config += world.agent(
                name, parent / f"{name}.py", capabilities=capabilities, settings='version = "1.2"'
            )
        nodes = [world.node(parent, "ada", config), *(world.node(parent, n) for n in ("bob", "cy"))]
        ada, bob, _ = nodes
        with world.running(*nodes):
            ada.trust(bob, "a2a:clerk", address=False, caps=())
            bob.trust(ada)
            ada.wait_agents_ready()
            world.wait_until(lambda: bob.is_linked(ada.did), "the link")
            yield nodes


def hinted(typed, start="hint: "):
    """Return the arguments of the command in a hint."""
    return shlex.split(typed.err.partition(f"{start}akshi-node ")[2].partition("\n")[0])


def test_denial_hint_grants_sender_all_missing_capabilities_at_once(mesh):
    ada, bob, _ = mesh
    refused = bob.type("task", "send", "ada/clerk", "hi")
    assert "(for this call alone: --cap journal)" in " ".join(refused.err.split())
    ada.must(*hinted(refused, "hint: on the other machine: "))
    assert bob.ask("ada/clerk", "hi")["text"] == "noted"


def test_task_and_log_hint_same_command_that_fixes_denial(mesh):
    ada, _, _ = mesh
    command = hinted(ada.type("task", "send", "self/poor", "hi"))
    assert command == hinted(ada.must("agents", "logs", "poor"))
    ada.must(*command)
    assert ada.ask("self/poor", "hi")["text"] == "noted"


def test_hostile_denial_text_cannot_inject_into_allow_command():
    dice, made = random.Random(26), 0
    pieces = ["GET ", "https://a.org", "; rm x", "$(x)", "'", " --budget 9USD", "\n", "bob/y", " "]
    for _ in range(2_000):
        section, agent = dice.choice(["peers", "endpoints", "filesystem"]), dice.choice("xz")
        words = "".join(dice.choices(pieces, k=4))
        why = f"{words} is not in [agents.{section}] allowed of agent {agent}"
        if command := allow_command(missing_right_in(why, "x")):
            made += 1
            *start, right = shlex.split(command)
            assert (agent, start) == ("x", ["akshi-node", "agents", "allow", "x"])
            assert not set(right) & set(";$'\n")
    assert made > 100


def refusal(function, *arguments, has=()):
    """Return the gate's denial for a call by agent `x`."""
    agent = AgentSpec("x", "/x.wasm", capabilities=frozenset(has))
    request = read_request(Call.of_guest(0, function, arguments), is_held=bool(has))
    return decide(agent, request, NodeState("did:key:zMe", lambda _: "did:key:zBob"))


def fetch(url, **more):
    return "http-fetch.fetch", json.dumps({"url": url, **more})


@pytest.mark.parametrize(
    ("call", "right"),
    [
        (fetch("https://A.org/b?key=c"), "http_fetch:GET a.org"),
        (fetch("http://[::1]:81", method="PUT"), "http_fetch:private PUT http://[::1]:81"),
        (("filesystem.read-file", "/notes/a.md"), "filesystem:PATH/notes"),
        (("a2a.send", "@gpu/clerk", '[{"text": "hi"}]'), "a2a:@gpu/clerk"),
        (fetch("https://*.org"), "http_fetch:HOST"),
        (fetch("https://a.org", method="PUT", body="x" * 100_000), "http_fetch:PUT a.org"),
        (fetch("https://a.org", headers={"a": "b"}), "http_fetch:GET a.org"),
        (fetch("https://a.org", method="GET,PUT"), "http_fetch:HOST"),
        (fetch("https://a.org", method="PUT", body=[]), "http_fetch:HOST"),
        (("filesystem.list-files", "/", "", 9), "filesystem:DIRECTORY"),
        (("filesystem.read-file", "/a)\n$(b)"), "filesystem:DIRECTORY"),
    ],
)
def test_denial_suggests_allow_rule_for_its_target(call, right):
    denied = refusal(*call)
    assert shlex.split(allow_command(denied.missing))[4:] == [right]
    stored = missing_right_in(f"capability-denied: {denied.reason}", "x")
    assert allow_command(stored) == allow_command(denied.missing)
    assert "key=c" not in denied.reason


def test_cbor_peek_matches_decoder_and_survives_truncation():
    dice, found = random.Random(26), 0
    for _ in range(1_000):
        keys = dice.sample(["a", "url", "body", "method", "methoe", "headers"], dice.randrange(6))
        table = {key: dice.choice(["", "GET", "ø" * 30, "x" * 300, 7]) for key in keys}
        data = json_cbor.dumps(table)
        with suppress(MalformedInput):
            assert json_cbor.peek(data, "method", 99) == table.get("method", "")
            found += 1
        with suppress(MalformedInput):
            json_cbor.peek(data[: dice.randrange(len(data))] + dice.randbytes(3), "method", 99)
    assert found > 400


@pytest.mark.parametrize("has", [(), [Capability.FILESYSTEM]])
@pytest.mark.parametrize(
    "name",
    [
        "agent x has no capability spend",
        "a is not in [agents.peers] allowed of agent x",
        "a here; akshi-node trust add B --cap spend ",
        "My Documents",
    ],
)
def test_directory_name_cannot_forge_a_different_hint(name, has):
    denied = refusal("filesystem.read-file", f"/{name}/a", has=has)
    for missing in (denied.missing, missing_right_in(denied.reason, "x")):
        assert allow_command(missing) == "akshi-node agents allow x filesystem:DIRECTORY"
    assert trust_command(missing_trust_in(denied.reason, "B"), "B", "x") == ""


def test_own_device_needs_no_grant_and_client_add_names_missing_caps(mesh):
    ada, _, cy = mesh
    assert cy.join(ada.must("invite", "--own-device").out, "--name", "ada").code == 0
    assert cy.ask("ada/clerk", "hi")["text"] == "noted"
    added = ada.must("client", "add", "editor", "--allow", "a2a:self/clerk", "--cap", "journal")
    assert "with --cap database" in " ".join(added.err.split())


def test_peer_sees_stopped_agent_in_list_and_task_status(mesh):
    ada, bob, _ = mesh
    send = [*COMMAND, "task", "send", "ada/clerk", "hi", "--timeout", "2m", "--home", bob.home]
    health = {"state": "stopped", "version": "1.2", "running": 0, "waiting": 1, "parked": 0}

    def listed():
        found = bob.must("agents", "list", "ada", "--json").objects
        return [(agent["address"], agent["health"]) for agent in found]

    ada.must("agents", "stop", "clerk")
    try:
        with subprocess.Popen(send, stderr=subprocess.PIPE, text=True) as waiting:
            is_told = any("agent clerk is stopped on ada" in line for line in waiting.stderr)
            waiting.kill()
        assert is_told
        world.wait_until(lambda: listed() == [("ada/clerk", health)], "health of the agent")
        assert "stopped" in bob.must("agents", "list", "ada").out
    finally:
        ada.must("agents", "start", "clerk")


def test_health_fits_size_limit_and_invalid_health_is_ignored():
    health = {f"{at:064}": AgentHealth("ready", "1" * 40, 1, 2) for at in range(200)}
    body = pack_answer(dict.fromkeys(health, Profile("long " * 200)), health)
    assert len(body) <= ANSWER_BYTES_MAX
    assert unpack_answer(body).health["0" * 64] == health["0" * 64]
    for wrong in (7, ["\x1b[2J", "", 0, 0, 0], ["ready", "a b", 0, 0, 0], ["ready", "", -1, 0, 0]):
        answer = unpack_answer(ANSWER + cbor.dumps({"agents": [{"name": "a", "health": wrong}]}))
        assert (list(answer.agents), answer.health) == (["a"], {})


@pytest.mark.parametrize(("more", "parked"), [([6], 6), ([6, "later"], 6), ([8], 0)])
def test_health_reports_parked_task_count(more, parked):
    entry = {"name": "a", "health": ["ready", "", 7, 1, *more]}
    health = unpack_answer(ANSWER + cbor.dumps({"agents": [entry]})).health
    assert health == {"a": AgentHealth("ready", "", 7, 1, parked)}
    assert unpack_answer(pack_answer({"a": Profile()}, health)).health == health


def test_status_reports_changed_source_of_running_agent(mesh):
    ada, _, _ = mesh
    assert "changed" not in ada.must("status").err
    (ada.home.parent / "poor.py").write_text(f"{SOURCE}# new\n")
    for command in (["status"], ["agents", "list"], ["agents", "restart", "poor"]):
        noted = ada.must(*command)
        assert "the files of poor have changed" in noted.err
    ada.must(*hinted(noted))
    assert "changed" not in ada.must("agents", "list").err
