"""A model with a paid name gets no prompts until it has a price, even on loopback."""

import json
import tomllib
from unittest.mock import patch

import pytest

from akshi_mesh.program.main import main
from tests.akshi_mesh.features.agents.terminal import terminal
from tests.akshi_mesh.features.inference.cli import KEY
from tests.obedient_model import obedient_model
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

ROUTES = """\
[[router.routes]]
name = "gateway"
provider = "openai"
base_url = "http://127.0.0.1:{port}/v1"
model = "{model}"
{prices}
[[router.routes]]
name = "spare"
provider = "openai"
base_url = "http://127.0.0.1:{port}/v1"
model = "llama"
[[agents]]
name = "asker"
source = "asker.py"
capabilities = {{ inference = true }}
route_profile = {{ prefer = "gateway", fallback = "spare" }}
"""
ASKER = "import akshi\ndef answer(task):\n    return akshi.inference.prompt(task.text).text\n"
FREE = 'price_in = "0.00USD"\nprice_out = "0.00USD"'


def node_with(directory, server, model, prices=""):
    config = ROUTES.format(port=server.server_port, model=model, prices=prices)
    node = world.node(directory, "desk", config)
    (node.home / "asker.py").write_text(ASKER)
    return node


@pytest.mark.parametrize("model", ["gpt-4o", "qwen3:480b-cloud"])
def test_prompt_is_refused_with_the_remedy_and_without_the_fallback(model):
    with world.directory() as directory, obedient_model() as server:
        node = node_with(directory, server, model)
        with world.running(node):
            for _ in range(2):
                assert "price_in" in json.dumps(node.ask("self/asker", "hi")["result"])
            assert "price_in" in node.type("models", "test", "gateway").out
            checked = node.type("doctor")
            assert (checked.code != 0, "price_in" in checked.out + checked.err) == (True, True)
        assert server.requests == []


def test_model_that_is_declared_free_answers_and_counts_as_remote():
    with world.directory() as directory, obedient_model() as server:
        node = node_with(directory, server, "gpt-4o", FREE)
        with world.running(node):
            assert node.ask("self/asker", "hi")["state"] == "TASK_STATE_COMPLETED"
            listed = node.must("models", "list", "--json").objects
        assert [request["model"] for request in server.requests] == ["gpt-4o"]
        assert [model["is_local"] for model in listed] == [False, True]


def added_route(*answers, is_scripted=False):
    """Add a model on loopback with a key, and return its table."""
    words = ("models", "add", "http://127.0.0.1:1/v1", "--model", "fast", "--no-test")
    with world.directory() as directory:
        node = world.node(directory, "desk")
        if is_scripted:
            assert node.type(*words, stdin=KEY.encode()).code == 0
        else:
            with terminal(*answers), patch("getpass.getpass", return_value=KEY):
                assert main([*words, "--home", str(node.home)]) == 0
        return tomllib.loads((node.home / "runtime.toml").read_text())["router"]["routes"][0]


def test_key_makes_models_add_ask_for_prices():
    route = added_route("y", "3", "15")
    assert (route["price_in"], route["price_out"], route["local"]) == ("3USD", "15USD", False)


def test_enter_adds_the_same_model_as_a_script_and_writes_no_defaults():
    route = added_route("")
    assert route == added_route(is_scripted=True)
    assert route.keys() == {"name", "provider", "model", "base_url"}
