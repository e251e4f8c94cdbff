"""Commands give an agent a model, a budget and peer access, in any order."""

import json
import tomllib

import pytest

from akshi_mesh.program.main import main
from tests.akshi_mesh.features.agents.terminal import terminal
from tests.promises import world
from tests.strict_providers import TEXT, serving_providers

pytestmark = pytest.mark.slow("processes")

SOURCE = """import json, akshi
def answer(task):
    if task.text == "parts":
        return json.dumps(task.parts[1:])
    return akshi.inference.prompt(task.text).text
"""
PRICES = ('price_in = "1.00EUR"', 'price_out = "2.00EUR"', "local = false")


@pytest.fixture(scope="module")
def node():
    with world.directory() as parent, serving_providers() as providers:
        made = world.node(parent, "ada", providers.route("paid", "xai", "grok-4", *PRICES))
        with world.running(made):
            yield made


def source(node, name):
    (path := node.home.parent / f"{name}.py").write_text(SOURCE)
    return str(path)


def test_each_missing_permission_hints_command_that_grants_it(node):
    added = node.must("agents", "add", source(node, "late"), "--no-trial")
    assert "akshi-node agents allow late inference" in added.err
    allowed = node.must("agents", "allow", "late", "inference")
    assert "akshi-node agents allow late --budget 2.00EUR" in allowed.err
    assert "no_budget_configured" in node.ask("self/late", "Sky?")["why"]
    node.must("agents", "allow", "late", "--budget", "2,50 EUR")
    assert node.ask("self/late", "Sky?")["text"] == TEXT
    invited = node.must("invite", "--name", "bob", "--allow", "a2a:late")
    assert "akshi-node trust add bob --cap inference --budget 2.50EUR" in invited.err


def test_terminal_prompts_for_budget_and_peer_capabilities(node, capsys):
    home = ("--home", str(node.home))
    with terminal("y", "much", "3", "y", "1EUR"):
        assert main(["agents", "add", source(node, "asked"), "--no-trial", *home]) == 0
        assert main(["invite", "--name", "cy", "--allow", "a2a:asked", *home]) == 0
    assert "may not use" not in capsys.readouterr().err
    assert node.must("agents", "caps", "asked", "--json").objects[0]["budget"]
    assert node.ask("self/asked", "Sky?")["text"] == TEXT
    (made,) = (
        invitation
        for invitation in node.must("invite", "list", "--json").objects
        if invitation["name"] == "cy"
    )
    assert made["caps"] == ["inference", "spend"]


def test_allow_deduplicates_hosts_and_rejects_invalid_input(node):
    node.must("agents", "add", source(node, "web"), "--no-trial")
    for host in ("a.example", "b.example", "a.example"):
        node.must("agents", "allow", "web", f"http_fetch:{host}")
    before = node.process.config.read_text()
    assert tomllib.loads(before)["agents"][-1]["endpoints"]["allowed"] == ["a.example", "b.example"]
    for wrong in ([], ["fly"], ["journal", "--budget", "5"], ["http_fetch:not a host"]):
        assert node.type("agents", "allow", "web", *wrong).code == 2, wrong
    assert node.type("agents", "allow", "nobody", "journal").code == 2
    assert node.process.config.read_text() == before


def test_task_send_data_option_reaches_agent(node):
    node.must("agents", "add", source(node, "data"), "--no-trial")
    send = ("task", "send", "self/data", "parts", "--data")
    assert json.loads(node.must(*send, '{"city": "Ås"}').out) == [{"data": {"city": "Ås"}}]
    refused = node.type(*send, "{city}")
    assert (refused.code, "--data: " in refused.err) == (2, True)


def test_allow_rejects_placeholders_and_warns_of_unusable_targets(node, tmp_path):
    node.must("agents", "add", source(node, "pasted"), "--no-trial")
    before = node.process.config.read_text()
    for right in ("http_fetch:HOST", "filesystem:DIRECTORY", "filesystem:PATH/a", "a2a:NODE/AGENT"):
        refused = node.type("agents", "allow", "pasted", right)
        assert (refused.code, "with a real value" in refused.err) == (2, True), refused
    assert node.process.config.read_text() == before
    node.must("agents", "allow", "pasted", "http_fetch:HOSTS.example")
    blocked = node.must("agents", "allow", "pasted", "http_fetch:GET http://10.0.0.7:8080")
    private = "http_fetch:private GET http://10.0.0.7:8080"
    assert f"akshi-node agents allow pasted '{private}'" in blocked.err
    assert "only HTTPS" not in blocked.err
    assert "not a public address" not in node.must("agents", "allow", "pasted", private).err
    without_scheme = node.must("agents", "allow", "pasted", "http_fetch:GET localhost:8081")
    assert "'http_fetch:private GET http://localhost:8081'" in without_scheme.err
    noted = node.must("agents", "allow", "pasted", f"filesystem:{tmp_path}/later")
    assert "later does not exist" in " ".join(noted.err.split())
