"""An agent gets the same settings, however it is added."""

import re
from dataclasses import replace
from pathlib import Path

import httpx
import pytest

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.load import load_config
from akshi_mesh.features.agents import operations
from akshi_mesh.features.dashboard import operations as dashboard
from akshi_mesh.program.main import main
from sandbox.rules.approvals import RULE_DEFAULT
from tests.akshi_mesh.features.agents.terminal import terminal
from tests.akshi_mesh.features.deploy.packing import package
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

WAYS = ("terminal", "script", "api", "dashboard", "file")
DAY_S = 24 * 3_600
ASKS = "import akshi\ndef answer(task):\n    return akshi.inference.prompt(task.text)\n"
BUILDS = """\
def answer(task):
    return str(len([{"id": n, "name": f"row {n}"} for n in range(400_000)]))
"""


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory:
        (directory / "builds.py").write_text(BUILDS)
        node = world.node(directory, "host", world.agent("by-hand", directory / "builds.py"))
        with world.running(node):
            yield node


@pytest.fixture(scope="module")
def post(node):
    """Return a function that submits a form of the dashboard."""
    link = httpx.URL(node.process.client.call(dashboard.open_).url)
    host = link.netloc.decode()  # a name under .localhost, which only browsers resolve
    with httpx.Client(
        base_url=f"http://127.0.0.1:{link.port}",
        headers={"host": host, "origin": f"http://{host}"},
        timeout=world.WAIT_S,
        trust_env=False,
    ) as browser:
        browser.headers["cookie"] = browser.get(link.path).headers["set-cookie"].partition(";")[0]
        (csrf, *_) = re.findall(r'name="csrf" value="([^"]*)"', browser.get("/agents/~new").text)
        yield lambda path, **form: browser.post(path, data={"csrf": csrf, **form})


def spec_of(node, name):
    return load_config(node.process.config, home=node.home).agent(name)


def write_by_hand(node, table):
    node.process.config.write_text(f"{node.process.config.read_text()}\n{table}")
    node.must("reload")


def at_terminal(node, *arguments, answers=()):
    with terminal(*answers):
        assert main([*arguments, "--home", str(node.home)]) == 0


def common_spec(node, kind):
    """Check that each way gave labels, a day for approvals and equal settings. Return the spec."""
    specs = [spec_of(node, f"{kind}-{way}") for way in WAYS]
    settings = [replace(spec, name=kind, source=specs[0].source) for spec in specs]
    assert settings == [settings[0]] * len(WAYS)
    for spec in specs:
        assert node.process.client.call(operations.labels, spec.name).is_on
        rules = [spec.approval.get(granted, RULE_DEFAULT) for granted in spec.capabilities]
        assert {rule.timeout_s for rule in rules} == {DAY_S}
    return specs[0]


def test_python_agent_with_inference_is_the_same_from_each_way_in(node, post, tmp_path):
    files = {way: str(tmp_path / f"asks-{way}.py") for way in WAYS}
    for file in files.values():
        Path(file).write_text(ASKS)
    at_terminal(node, "agents", "add", files["terminal"], answers=["y"])
    done = node.must("agents", "add", files["script"], "--cap", "inference", "--json")
    node.process.client.call(operations.add_file, files["api"], allow=["inference"])
    assert post("/agents/~file", source=files["dashboard"]).status_code == 303
    assert post("/agents/asks-dashboard/allow", capability="inference").status_code == 303
    write_by_hand(node, world.agent("asks-file", Path(files["file"]), capabilities=["inference"]))

    spec = common_spec(node, "asks")
    assert "labels are on" in done.err
    by_hand = spec_of(node, "by-hand")
    assert (spec.memory_mb, spec.fuel) == (by_hand.memory_mb, by_hand.fuel)
    edit = ConfigEdit(node.process.config)
    assert "default_limits" not in edit.get(edit.agent(spec.name))


def test_assistant_is_the_same_from_each_way_in(node, post):
    add = ("agents", "add", "assistant", "--name")
    at_terminal(node, *add, "helps-terminal", answers=[""] * 10)  # Enter at each question
    node.must(*add, "helps-script")
    node.process.client.call(operations.add_builtin, "assistant", "helps-api")
    assert post("/agents/~builtin", builtin="assistant", name="helps-dashboard").status_code == 303
    table = 'name = "helps-file"\nbuiltin = "assistant"\n'
    write_by_hand(node, f"[[agents]]\n{table}capabilities = {{ inference = true, mcp = true }}\n")

    common_spec(node, "helps")


def test_hand_written_and_deployed_agents_build_400_000_dictionaries(node, tmp_path):
    data = Path(package(tmp_path, "sent", "1", source=BUILDS)).read_bytes()
    call = node.process.client.call
    call(operations.add, call(operations.upload, data), deployer=node.did)
    for name in ("by-hand", "sent"):
        assert node.ask(f"self/{name}", "go")["text"] == "400000"


def test_dashboard_asks_about_labels_when_an_agent_with_data_gets_inference(node, post, tmp_path):
    (source := tmp_path / "keeps.py").write_text(ASKS)
    node.must("agents", "add", str(source), "--no-trial")
    (folder := node.process.home.databases_path).mkdir(exist_ok=True)
    (folder / "keeps.db").touch()
    assert 'name="labels"' in post("/agents/keeps/allow", capability="inference").text
    assert not spec_of(node, "keeps").capabilities
    assert post("/agents/keeps/allow", capability="inference", labels="off").status_code == 303
    assert spec_of(node, "keeps").labels is None
