"""The originally published example configurations still work verbatim."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from akshi_mesh.config.load import load_config
from sandbox.rules.endpoint import Url
from tests.akshi_mesh.config.owner_examples import APPROVAL, DECLARED, ENDPOINTS, GATE
from tests.promises import world
from tests.promises.world import HOSTILE, wait_until

pytestmark = pytest.mark.slow("processes")

CALLS = [
    ["http-fetch.fetch", '{"method": "GET", "url": "https://other.example.com/"}'],
    ["journal.read", "", 1],
    ["http-fetch.fetch", '{"method": "GET", "url": "https://api.example.com/"}'],
]
STORES = [
    ["journal.read", "", 1],
    ["database.execute", "CREATE TABLE IF NOT EXISTS t (a)", "[]"],
    ["journal.append", "note", "seen"],
]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "researcher.wasm").write_bytes(b"")
    return tmp_path / "runtime.toml"


@pytest.mark.parametrize("text", [DECLARED, ENDPOINTS, APPROVAL])
def test_wasm_path_defaults_to_the_name_of_the_agent(file: Path, text: str) -> None:
    file.write_text(text)
    (agent,) = load_config(file, home=file.parent).agents
    assert agent.wasm_path == str(file.parent / "researcher.wasm")


def test_only_declared_capabilities_are_granted(file: Path) -> None:
    file.write_text(DECLARED)
    (agent,) = load_config(file, home=file.parent).agents
    assert agent.capabilities == {"inference", "journal", "http_fetch", "database", "a2a", "mcp"}


def test_only_listed_domains_can_be_reached(file: Path) -> None:
    file.write_text(ENDPOINTS)
    (agent,) = load_config(file, home=file.parent).agents
    for host, is_covered in (("cdn.example.com", True), ("example.com", False)):
        url = Url.parse(f"https://{host}/")
        assert any(rule.covers(url, "GET") for rule in agent.endpoints) is is_covered


def test_researcher_example_runs_and_gets_documented_refusals() -> None:
    """Unlisted domains are blocked and logged, errors do not stop the agent, and denials give a
    reason.
    """
    with world.directory() as directory:
        node = world.node(directory, "host", ENDPOINTS + "".join(GATE[1:]))
        shutil.copy(HOSTILE / "caller.wasm", node.home / "researcher.wasm")
        with world.running(node):
            task = node.must("task", "send", "self/researcher", json.dumps(CALLS), "--no-wait")
            wait_until(lambda: node.must("approvals", "list").out, "question")
            node.must("approvals", "deny", node.must("approvals", "list").out.split()[0])
            told = node.must("task", "watch", task.out.split()[0]).out
            answers = json.loads(told.splitlines()[-1])  # progress lines may come first
            codes = [answer["code"] for answer in answers]
            assert codes == ["not-allowed", "capability-denied", "approval-denied"]
            assert answers[2]["why"].startswith("approval_denied")
            audit = node.must("audit", "tail", "--agent", "researcher", "--json").objects
            assert [line["code"] for line in audit if line["event"] == "refused"] == codes
            node.process.config.write_text(world.JSON_LOGS + DECLARED, encoding="utf-8")
            node.start()
            for _ in range(2):  # the second task finds the data of the first
                answers = json.loads(node.ask("self/researcher", json.dumps(STORES))["text"])
                assert all("ok" in answer for answer in answers), answers
            stop = [Path(sys.executable).with_name("akshi"), "stop", "--home", node.home]
            subprocess.run(stop, check=True, capture_output=True)
