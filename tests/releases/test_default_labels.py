"""A home in which release 0.12 ran agents with a model and without labels."""

import json
import shutil
import sys
from types import SimpleNamespace

import pytest

from akshi_mesh.config.edit import ConfigEdit
from identity.trust import Capability
from tests.akshi_mesh.config.owner_examples import DECLARED, ENDPOINTS, GATE
from tests.http_server import LoopbackServer, QuietHandler
from tests.releases import record
from tests.releases.copies_home import LISTEN
from tests.releases.nodes import wait_for

pytestmark = pytest.mark.slow

RELEASE_0_12 = "d35eab6d8"
AGENT = """
[[agents]]
name = "{name}"
wasm_path = "caller.wasm"
capabilities = {{ inference = true, database = true, http_fetch = true{more} }}
endpoints.allowed = ["{host}"]
"""
# The gate shows whether a label objects to a request, which is then cancelled and never sent.
RESEARCHER = DECLARED + ENDPOINTS[ENDPOINTS.index("\n[agents.endpoints]") :] + "".join(GATE[1:])
CREATE = ["database.execute", "CREATE TABLE notes AS SELECT 'pin-4711'", "[]"]
QUERY = ["database.query", "SELECT * FROM notes", "[]"]
READ_PIN = ["filesystem.read-file", "/notes/pin.txt"]


def get(url):
    """Return the call. Its slashes are escaped, since a URL that the owner typed never asks."""
    return ["http-fetch.fetch", json.dumps({"method": "GET", "url": url}).replace("/", "\\/")]


class Recorder(QuietHandler):
    def do_GET(self):
        self.server.paths.append(self.path)
        self.send_response(200)
        self.end_headers()


@pytest.fixture(scope="module")
def web():
    with LoopbackServer(Recorder) as server:
        server.paths = []
        yield server


def configure(node, notes, url):
    shutil.copy(node.home / "caller.wasm", node.home / "researcher.wasm")
    config = RESEARCHER + AGENT.format(name="keyed", host="shop.example.org", more="")
    for name in ("reader", "declined"):
        config += AGENT.format(name=name, host=f"private {url}", more=", filesystem = true")
        config += f'filesystem.allowed = ["{notes}"]\n'
    config += "labels = false\n"
    (node.home / "runtime.toml").write_text(config)
    secret = ("secrets", "set", "key", "--endpoint", "shop.example.org", "--agent", "keyed")
    node.command(*secret, typed="not-a-real-key-1234")


def deploy(sender):
    file = str(sender.home / "sent.akshi")
    component = str(shutil.copy(sender.home / "echo.wasm", sender.home / "sent.wasm"))
    sender.command("agents", "add", component, "--cap", "inference")
    sender.command("agents", "pack", "sent", "--version", "1", "--out", file)
    sender.command("agents", "deploy", file, "--to", "bob")


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory, web):
    folder = tmp_path_factory.mktemp("labels")
    (notes := folder / "notes").mkdir()
    (notes / "pin.txt").write_text("pin-4711")
    ann = record.new_node(folder / "ann", RELEASE_0_12)
    bob = record.new_node(folder / "bob", RELEASE_0_12)
    configure(bob, notes, web.url)
    record.trust(ann, bob, "bob")
    record.trust(bob, ann, "ann")
    bob.command("deploy", "allow", "ann", "--agent", "sent", "--cap", "inference")
    with ann.running(*LISTEN), bob.running(*LISTEN, *record.dialling(ann)):
        deploy(ann)
        bob.calls("self/reader", READ_PIN, CREATE, get(f"{web.url}/?pin-4711"))
        bob.calls("self/keyed", CREATE)
        calls = json.dumps([CREATE, ["journal.append", "note", "seen"]])
        bob.answer(
            bob.post("task_send", target="self/researcher", text=calls, context_id="c")["id"]
        )
    assert web.paths == ["/?pin-4711"]

    bob.python = sys.executable
    before = (bob.home / "runtime.toml").read_text()
    # The first command upgrades the stopped node, and then takes a source of its data away.
    first = bob.run("agents", "deny", "keyed", "http_fetch")
    assert first.returncode == 0, first.stderr
    with bob.running(*LISTEN):
        yield SimpleNamespace(node=bob, notes=first.stderr, before=before)


def question_about(node, agent, *calls, **options):
    """Make the calls, and return the approval request that they cause, which stays unanswered."""
    task = node.post("task_send", target=f"self/{agent}", text=json.dumps(calls), **options)["id"]

    def pending():
        assert not node.post("task_get", task_id=task)["final"]
        questions = node.post("approvals_list", state="pending")
        return [question for question in questions if question["task_id"] == task]

    (question,) = wait_for(pending)
    node.post("task_cancel", task_id=task)
    return question


def test_upgrade_names_each_agent_that_gets_labels_once(upgraded):
    named = [line for line in upgraded.notes.splitlines() if "labels = false" in line]
    names = [line.partition("agent ")[2].partition(":")[0] for line in named]
    assert names == ["researcher", "keyed", "reader"]
    assert "labels = false" not in upgraded.node.home.with_suffix(".log").read_text()
    assert (upgraded.node.home / "runtime.toml.before-0.13").read_text() == upgraded.before


@pytest.mark.parametrize("read", [READ_PIN, QUERY])
def test_pin_from_a_file_or_from_the_old_database_waits_a_day_for_approval(upgraded, web, read):
    path = f"/?{read[0]}"
    question = question_about(upgraded.node, "reader", read, get(web.url + path))
    assert "files:/notes" in question["objection"]["private"]
    assert question["expires_ms"] - question["asked_ms"] > 23 * 3_600_000
    assert path not in web.paths


def test_agent_whose_owner_declined_still_sends(upgraded, web):
    upgraded.node.calls("self/declined", READ_PIN, get(f"{web.url}/?declined"))
    assert "/?declined" in web.paths


def test_data_of_an_agent_whose_host_got_a_secret_is_private(upgraded):
    (store,) = upgraded.node.post("agents_labels", agent="keyed")["stores"]
    assert (store["name"], store["label"]["private"]) == ("database", ["https://shop.example.org"])


def test_owners_example_reads_its_old_data_without_an_objection(upgraded):
    assert (upgraded.node.home / "runtime.toml").read_text().startswith(RESEARCHER)
    reads = (QUERY, ["journal.read", "", 9], ["task.history", 9])
    call = get("https://api.example.com/")
    question = question_about(upgraded.node, "researcher", *reads, call, context_id="c")
    assert not question.get("objection")


def test_deployed_agent_keeps_its_narrower_defaults(upgraded):
    spec = ConfigEdit(upgraded.node.home / "runtime.toml").check().agent("sent")
    assert (spec.labels, spec.approval[Capability.INFERENCE].timeout_s) == (None, 300)
    assert not upgraded.node.post("agents_labels", agent="sent")["is_on"]
