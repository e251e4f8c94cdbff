"""The device group, shared model, memory, schedules and recipe agent of a release still work."""

import json
import tarfile
import tomllib
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from akshi_mesh.features.agents import recipes
from akshi_mesh.process.home import Home
from sandbox.runtimes.native.folder import ProgramFolder
from tests.releases import belongings, devices_home
from tests.releases.nodes import FIXTURES, Node, oldest_and_newest, wait_for
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = pytest.mark.slow("processes")

RECORDED = [path.parent.name for path in FIXTURES.glob(f"*/{devices_home.FACTS}")]
RELEASES = oldest_and_newest(RECORDED, others=pytest.mark.job("night"))


def relocate_recipe_agent(work, recorded_folder):
    """Move the agent to this test's paths, after checking that its approval would still hold."""
    file = work / "desktop/runtime.toml"
    text = file.read_text()
    (agent,) = [agent for agent in tomllib.loads(text)["agents"] if agent["name"] == "shell"]
    (installed,) = (work / "data/akshi-agents").iterdir()
    name = recipes.folder_of(Home(work / "desktop"), "shell").name
    folder = ProgramFolder(installed.rename(installed.with_name(name)))
    assert folder.cid(agent["command"]).encode() in (work / "desktop/node.db").read_bytes()
    file.write_text(text.replace(recorded_folder, str(work)).replace(installed.name, name))


@contextmanager
def running(release, work):
    facts = json.loads((FIXTURES / release / devices_home.FACTS).read_text())
    with tarfile.open(FIXTURES / release / devices_home.ARCHIVE) as archive:
        archive.extraction_filter = tarfile.tar_filter
        archive.extractall(work)
    belongings.write_folders(work)
    relocate_recipe_agent(work, facts["folder"])
    desktop = Node(work / "desktop", since_ms=facts["ended_ms"])
    laptop = Node(work / "laptop", since_ms=facts["ended_ms"])
    with devices_home.model_of(laptop), desktop.running("--listen", "127.0.0.1:0"):
        address = f"{desktop.post('whoami')}@{desktop.post('status')['listen']}"
        with laptop.running("--listen", "off", "--peer", address):
            wait_for(lambda: "online" in str(desktop.post("devices_list")))
            yield SimpleNamespace(desktop=desktop, facts=facts)


@pytest.fixture(scope="module", params=RELEASES)
def upgraded(request, tmp_path_factory):
    with running(request.param, tmp_path_factory.mktemp("devices")) as found:
        yield found


@pytest.mark.parametrize(
    ("route", "keys"),
    [
        ("devices_list", ("name", "did", "role", "state")),
        ("memory_list", ("id", "agent", "sender", "text", "at_ms", "is_private")),
        ("schedule_list", ("agent", "name", "text", "notify", "next_ms", "last_ms", "task")),
    ],
)
def test_upgraded_home_lists_what_the_release_listed(upgraded, route, keys):
    def rows(answer):
        return [[row[key] for key in keys] for row in answer]

    assert rows(upgraded.desktop.post(route)) == rows(upgraded.facts[route]) != []


def test_upgraded_assistant_sends_its_memory_to_the_shared_model(upgraded):
    assert upgraded.desktop.ask("self/assistant", "What do I like?") == "knows: True"


@needs_jail
def test_upgraded_recipe_agent_runs_with_its_settings(upgraded):
    upgraded.desktop.command("agents", "reload", "shell", "--approve")  # its command has moved
    answer = upgraded.desktop.ask("self/shell", "cat ~/.shell/settings")
    assert answer.startswith(f"url={recipes.MODELS_URL}")


@pytest.mark.parametrize("release", RELEASES)
def test_recovery_code_of_the_release_is_accepted_after_the_upgrade(release, tmp_path):
    with running(release, tmp_path) as found:
        found.desktop.command("devices", "remove", "laptop", typed=found.facts["recovery_code"])
        assert "laptop" not in [entry["name"] for entry in found.desktop.post("trust_list")]
