"""A running node of each release works with the current one.

`make test-releases` runs this file, which installs each release from the git history.
"""

import itertools
import json
import random
from pathlib import Path

import pytest

from akshi_mesh.process.machine_clock import wall_ms
from identity.keys import Did
from sync.support import RELEASE
from tests.akshi_mesh.features.deploy.packing import package
from tests.memberships import Signers, members_of
from tests.releases.nodes import (
    RELEASES,
    VERSIONS,
    Node,
    oldest_and_newest,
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
FIRST = "c7dbeb3"
WITH_FLEETS = [release for release in RELEASES if VERSIONS[release] != "0.1.0"]
ECHO = '[[agents]]\nname = "echo"\nwasm_path = "echo.wasm"\n'


@pytest.mark.parametrize("release", RELEASES)
def test_tasks_and_entries_sync_before_and_after_peer_upgrade(release, tmp_path):
    new, old = new_node(tmp_path / "new"), new_node(tmp_path / "old", release)
    trust(new, old, "old")
    trust(old, new, "new")
    with new.running("--listen", "127.0.0.1:0"):
        with old.running(*dialling(new)):
            assert (new.ask("old/echo", "ping"), old.ask("new/echo", "pong")) == ("ping", "pong")
            for node in (new, old):
                node.calls("self/clerk", ["journal.append", "note", node.home.name])
                node.post("journal_append", journal="notes", tag="note", text=node.home.name)
            wait_for(
                lambda: sorted(new.texts("notes") + old.texts("notes")) == ["new"] * 2 + ["old"] * 2
            )
            if release not in WITH_FLEETS:
                check_that_a_deployment_names_the_upgrade(new, tmp_path)
            if release == FIRST:
                check_that_the_upgrade_is_named(new)
            else:
                wait_for(lambda: len(new.texts("clerk") + old.texts("clerk")) == 4)
        queued = new.send("old/echo", "after the upgrade")
    with new.running("--listen", "127.0.0.1:0"):
        (absent,) = new.post("peers")
        assert absent["release"] == VERSIONS[release]
        assert ("agent-entries" in absent["lacks"]) == (release == FIRST)
        with Node(old.home).running(*dialling(new)) as upgraded:
            assert new.answer(queued) == "after the upgrade"
            wait_for(lambda: len(new.texts("clerk") + upgraded.texts("clerk")) == 4)
            (peer,) = new.post("peers")
            assert (peer["release"], peer["lacks"], peer["upgrade"]) == (RELEASE, [], "")
            if release not in WITH_FLEETS:
                wait_for(lambda: new.post("deploy_status")[0]["targets"][0]["state"] == "waiting")


@pytest.mark.parametrize("release", oldest_and_newest(WITH_FLEETS, others=NIGHTLY))
@pytest.mark.parametrize("is_registrar_old", [True, False])
def test_mixed_release_fleet_deploys_and_uses_pool(release, is_registrar_old, tmp_path):
    new, old = new_node(tmp_path / "new"), new_node(tmp_path / "old", release)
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


@pytest.mark.parametrize("release", oldest_and_newest(RELEASES, others=NIGHTLY))
@pytest.mark.parametrize("member_dials", [True, False])
def test_fleet_member_works_with_paired_old_release(release, member_dials, tmp_path):
    new, old = new_node(tmp_path / "new"), new_node(tmp_path / "old", release)
    trust(new, old, "old")
    trust(old, new, "new")
    with members_of(new.home) as members:
        members.join(Signers(wall_ms()).chain(Did.parse(new.did).public_key, "ci"))
    listener, dialler = (old, new) if member_dials else (new, old)
    with listener.running("--listen", "127.0.0.1:0"), dialler.running(*dialling(listener)):
        assert (new.ask("old/echo", "ping"), old.ask("new/echo", "pong")) == ("ping", "pong")
        assert old.post("status")["refusals"] == {}


@NIGHTLY
def test_large_files_cross_relay_to_and_from_v0_3_node(tmp_path):
    releases = {"near": None, "between": None, "far": "24c8119a"}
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


@pytest.mark.parametrize("release", [FIRST, "87278921"])
def test_old_release_accepts_labeled_task_and_its_answer_counts_as_private(release, tmp_path):
    new, old = new_node(tmp_path / "new"), new_node(tmp_path / "old", release)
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


@pytest.mark.parametrize("release", [FIRST, "87278921"])
def test_old_release_as_own_device_approves_but_cannot_forget_conversation(release, tmp_path):
    new, old = new_node(tmp_path / "new"), new_node(tmp_path / "old", release)
    trust(new, old, "old")
    trust(old, new, "new")
    new.command("trust", "add", "old", "--approves", "--cap", "spend", "--spend", "9.00EUR/day")
    with new.running("--listen", "127.0.0.1:0"), old.running(*dialling(new)):
        task = old.send("new/clerk", json.dumps([charge_call("baker")]))
        question = old.question(task, "baker")
        old.approve(question)
        assert '"ok"' in old.answer(task)
        new.command("task", "send", "old/echo", "ping", "--conversation", "trip")
        forgotten = new.post("task_forget", target="old/echo", context_id="trip")
        assert "cannot delete it" in forgotten["why"]
        assert new.post("audit_calls_at", who="old", task_id=task, since_ms=0, until_ms=1) is None
        assert old.post("status")["refusals"] == {}


def check_that_a_deployment_names_the_upgrade(new, folder):
    upload = new.post("agents_upload", data=Path(package(folder, "sent", "1")).read_bytes().hex())
    (target,) = new.post("deploy_start", upload=upload, to=["old"])["targets"]
    assert target["state"] == "refused"
    assert f"upgrade old to akshi-mesh {RELEASE}" in target["why"]


def check_that_the_upgrade_is_named(new):
    (note,) = new.post("journal_read", journal="clerk", limit=9)["notes"]
    assert "old runs release 0.1.0, which cannot exchange the journal entries" in note["text"]
    assert note["hint"].startswith(f"upgrade old to akshi-mesh {RELEASE}")
    assert "older release 0.1.0, without agent-entries" in new.command("peers")
    assert note["hint"] in new.command("doctor")
