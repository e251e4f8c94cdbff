"""The built-in assistant gets instructions, a model and a tool for Python, on a real node."""

import json

import pytest

from akshi_mesh.features.agents import operations as agents
from tests.http_server import LoopbackServer, QuietHandler
from tests.obedient_model import without_preamble
from tests.promises import world

pytestmark = pytest.mark.slow
ROUTE = '[[router.routes]]\nname = "{0}"\nprovider = "openai"\nmodel = "{0}"\nbase_url = "{1}"\n'


class Model(QuietHandler):
    """Runs the user's text as Python if it can. Otherwise, it returns its name and instructions."""

    def do_POST(self):
        asked = self.read_json()
        first, last = asked["messages"][0], asked["messages"][-1]
        message = {"content": f"{asked['model']}: {first['content'].splitlines()[0]}"}
        if last["role"] == "tool":
            message = {"content": last["content"]}
        elif "run_python" in json.dumps(asked.get("tools")):
            call = {
                "name": "run_python",
                "arguments": json.dumps({"code": without_preamble(last["content"])}),
            }
            message = {"tool_calls": [{"id": "1", "type": "function", "function": call}]}
        choice = {"message": {"role": "assistant", **message}, "finish_reason": "stop"}
        self.send_json(200, {"choices": [choice]})


@pytest.fixture(scope="module")
def node():
    with LoopbackServer(Model) as server, world.directory() as directory:
        url = f"{server.url}/v1"
        routes = "".join(ROUTE.format(name, url) for name in ("large", "small"))
        ann = world.node(directory, "ann", f'[router]\ndefault_route = "large"\n{routes}')
        with world.running(ann):
            yield ann


def ask(node, agent, text):
    sent = node.must("task", "send", f"self/{agent}", text, "--json", "--timeout", "2m")
    return sent.objects[-1]["text"]


def test_assistant_applies_changed_settings_to_next_message(node):
    add = ("agents", "add", "assistant", "--instructions", "Be a pirate.", "--model")
    with pytest.raises(AssertionError, match="no model 'tiny'; it has large, small"):
        node.must(*add, "tiny")
    node.must(*add, "small")
    assert ask(node, "assistant", "hello") == "small: Be a pirate."
    node.process.client.call(agents.configure, "assistant", instructions="Rhyme.", model="")
    assert ask(node, "assistant", "hello") == "large: Rhyme."


def test_assistant_python_tool_has_no_capabilities(node):
    node.must("agents", "add", "assistant", "--name", "sums", "--python", "--labels")
    assert "5050" in ask(node, "sums", "sum(range(101))")
    (table := node.home.parent / "table.csv").write_text("1,2")
    attached = ("self/sums", "1 + 2", "--file", str(table), "--timeout", "2m")
    node.must("task", "send", *attached)  # the label is passed along, so no approval is needed
    assert "python has no capability" in ask(
        node, "sums", "import akshi; akshi.inference.prompt('hi')"
    )
    assert "was stopped" in ask(node, "sums", "while True: pass")
    with pytest.raises(AssertionError, match="cannot have capabilities"):
        node.must("agents", "allow", "python", "journal")
    node.process.client.call(agents.configure, "sums", python=False)
    assert ask(node, "sums", "1 + 1").startswith("large: You are")
    node.must("agents", "allow", "sums", "a2a:self/python")
    assert "42" in ask(node, "sums", "6 * 7")
