"""Ann deploys tier 2 agents to Bob. Each test has its own agent and its own wheels."""

import threading
from functools import partial

import pytest

from akshi_mesh.config.load import load_config
from akshi_mesh.features.deploy import operations
from tests.akshi_mesh.features.deploy.packing import tier_2_package
from tests.environments import pip_variables, publish
from tests.http_server import FolderHandler, LoopbackServer
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

SOURCE = """
import LIBRARY

def answer(task):
    if task.text == "fail":
        raise KeyError("pri" + "vate")
    return LIBRARY.word
"""
PAUSED_IMPORT = """
import os, time

while not os.path.exists("go"):
    time.sleep(0.05)

def answer(task):
    return "new"
"""


class WheelServer(LoopbackServer):
    def __init__(self, folder):
        super().__init__(partial(_WheelHandler, directory=folder))
        self.folder = folder
        self.requests = 0
        self.is_down = False
        self.paused = threading.Lock()


class _WheelHandler(FolderHandler):
    def do_GET(self):
        self.server.requests += 1
        with self.server.paused:
            if self.server.is_down:
                self.send_error(503)
            else:
                super().do_GET()


@pytest.fixture(scope="module")
def index(tmp_path_factory):
    with (
        WheelServer(tmp_path_factory.mktemp("wheels")) as server,
        pytest.MonkeyPatch.context() as patch,
    ):
        for name, value in pip_variables(f"http://127.0.0.1:{server.server_port}/").items():
            patch.setenv(name, value)
        patch.setenv("PIP_RETRIES", "0")
        patch.setenv("PIP_TIMEOUT", "600")
        yield server


@pytest.fixture(scope="module")
def nodes(index):
    with world.directory() as parent:
        ann, bob = (world.node(parent, name) for name in ("ann", "bob"))
        with world.running(ann, bob):
            bob.trust(ann, address=False)
            ann.trust(bob)
            ann.wait_linked(bob)
            yield ann, bob


class Deployed:
    def __init__(self, nodes, index, name):
        self.ann, self.bob = nodes
        self.index = index
        self.name = name

    def allow(self, *options):
        self.bob.must("deploy", "allow", "ann", "--agent", self.name, *options)

    def send(self, version, *wants, library=None, source=SOURCE, folder=None):
        folder = folder or self.index.folder
        library = library or version
        wheels = list(folder.glob(f"{self.name}-{library}-*"))
        wheels = wheels or [publish(folder, self.name, library, code="word = VERSION")]
        source = source.replace("LIBRARY", self.name)
        file = tier_2_package(folder, self.name, version, *wants, source=source, wheels=wheels)
        self.ann.type("agents", "deploy", file, "--to", "bob", "--wait", "0")

    def wait(self, state):
        def target():
            return self.ann.process.client.call(operations.status, self.name)[0].targets[0]

        world.wait_until(lambda: target().state in (state, "running", "failed", "refused"), state)
        assert target().state == state, self.bob.must("deploy", "received").out
        return target()

    def approve(self):
        """Approve the next request, and return what it showed."""
        listed = partial(self.bob.must, "approvals", "list", "--agent", self.name, "--json")
        world.wait_until(lambda: listed().objects, "approval request")
        (request,) = listed().objects
        shown = self.bob.must("approvals", "show", request["id"]).out
        always = self.bob.type("approvals", "always", request["id"], "--yes")
        assert "does not apply" in always.err
        self.bob.must("approvals", "approve", request["id"], "--yes")
        return shown

    def mount(self, folder):
        folder.mkdir()
        self.bob.must("agents", "allow", self.name, f"filesystem:{folder}", "--mount")

    def answer(self):
        return self.bob.ask(f"self/{self.name}", "hi")["text"]

    def spec(self):
        return load_config(self.bob.process.config, home=self.bob.home).agent(self.name)


def test_libraries_are_fetched_after_one_approval_even_if_the_index_is_down(nodes, index):
    agent = Deployed(nodes, index, "asked")
    agent.allow()
    index.requests = 0
    agent.send("1")
    assert "native code" in agent.wait("waiting").why
    assert index.requests == 0

    index.is_down = True
    assert "deploy allow ann --agent asked --tier 2" in agent.approve()
    why = agent.wait("busy").why
    assert "index is unreachable" in why
    assert "127.0.0.1" not in why
    agent.bob.start(listen=agent.bob.address)
    index.is_down = False
    agent.wait("running")
    assert (agent.answer(), agent.spec().memory_mb) == ("1", 2_048)
    assert agent.spec().scratch_mb == 256


def test_missing_wheel_is_refused_without_stopping_the_rollout(nodes, index, tmp_path):
    agent = Deployed(nodes, index, "rare")
    agent.allow("--tier", "2")
    agent.send("1", folder=tmp_path)
    assert "no wheel of rare 1" in agent.wait("refused").why
    assert agent.ann.process.client.call(operations.status, "rare")[0].state != "stopped"


def test_update_does_not_inherit_a_mount_without_approval(nodes, index, tmp_path):
    agent = Deployed(nodes, index, "stats")
    agent.allow("--tier", "2", "--cap", "filesystem", "--cap", "journal", "--errors")
    agent.send("1", "journal")
    agent.wait("running")
    with index.paused:
        index.requests = 0
        agent.send("2", "journal")
        world.wait_until(lambda: index.requests, "download")
        agent.bob.must("agents", "deny", "stats", "journal")
        agent.mount(tmp_path / "patients")
        assert agent.answer() == "1"
        agent.wait("installing")
    assert agent.wait("waiting").why == ""
    assert agent.answer() == "1"

    agent.mount(tmp_path / "visits")  # the open request does not list this one
    before = agent.spec()
    assert agent.approve().count("request | the new code gets your mounted folder") == 1
    assert agent.approve().count("request | the new code gets your mounted folder") == 2
    agent.wait("running")
    after = agent.spec()
    assert (agent.answer(), len(after.filesystem_mounted)) == ("2", 2)
    assert after.labels == before.labels is not None
    assert "journal" not in after.capabilities

    agent.ann.must("agents", "rollback", "stats", "--everywhere")
    agent.wait("waiting")
    agent.allow("--mount")
    agent.wait("running")
    assert agent.answer() == "1"

    assert "private" in agent.bob.ask("self/stats", "fail")["why"]
    errors = agent.ann.process.client.call(operations.errors, "bob", "stats")
    assert [error.text for error in errors] == ["KeyError"]
    agent.send("3", library="1", source="raise ValueError('private')\ndef answer(task): ...")
    assert agent.wait("failed").why == "ValueError"
    assert "audit tail --agent stats" in agent.ann.must("deploy", "status", "stats").err
    assert "private" in agent.bob.must("audit", "tail", "--agent", "stats").out

    agent.bob.must("agents", "deny", "stats", "filesystem")
    assert agent.spec().filesystem_mounted == ()
    errors = agent.ann.process.client.call(operations.errors, "bob", "stats")
    assert errors[0].text == "KeyError"
    assert "private" not in str(errors)


def test_mount_granted_during_the_trial_import_needs_approval(nodes, index, tmp_path):
    def copies():
        files = agent.bob.process.home.environments_path.glob("sources/*/agent.py")
        return [file.parent for file in files if file.read_text() == PAUSED_IMPORT]

    agent = Deployed(nodes, index, "late")
    agent.allow("--tier", "2", "--cap", "filesystem")
    agent.send("1")
    agent.wait("running")
    agent.send("2", library="1", source=PAUSED_IMPORT)
    world.wait_until(copies, "trial import")
    agent.mount(tmp_path / "patients")
    (copies()[0] / "go").touch()
    agent.wait("waiting")
    assert agent.answer() == "1"
