"""The client's `stream`, with JSON data and with progress."""

import json

import pytest

from akshi_mesh import client
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

# Each question keeps the task open until the client has read what precedes it.
COUNTER = """\
import akshi_agent

@akshi_agent.serve
def answer(task):
    if "data" not in task.parts[0]:
        raise akshi_agent.BadInput("expected data")
    if task.data.get("reports"):
        task.progress("counting")
        task.write("one ")
        task.ask("more?")
        return "one two"
    return task.data
"""


@pytest.fixture(scope="module")
def node():
    with world.directory() as folder:
        (folder / "counter").mkdir()
        (folder / "counter/main.py").write_text(COUNTER)
        node = world.node(folder, "node")
        with world.running(node):
            node.must("agents", "add", str(folder / "counter"), "--tier", "2", "--no-trial")
            yield node


@pytest.mark.parametrize("options", [{}, {"progress": True}], ids=["text", "progress"])
def test_stream_sends_a_value_as_data(node, options):
    items = node.process.client.stream("self/counter", {"tea": [1, 2]}, **options)
    assert json.loads("".join(item for item in items if isinstance(item, str))) == {"tea": [1, 2]}


def test_stream_yields_only_text_by_default(node):
    items = node.process.client.stream("self/counter", {"reports": True}, on_question=str.upper)
    assert "".join(items) == "one two"


async def test_stream_yields_progress_if_asked(node):
    options = {"on_question": str.upper, "progress": True}
    async with client.connect(home=node.home) as owner:
        items = [item async for item in owner.stream("self/counter", {"reports": True}, **options)]
    reports = [item.text for item in items if isinstance(item, client.TaskProgress)]
    assert reports.count("counting") == 1
    assert "more?" not in reports
    assert "".join(item for item in items if isinstance(item, str)) == "one two"


def test_stream_with_progress_raises_as_ask_does(node):
    with pytest.raises(client.InvalidInput):
        list(node.process.client.stream("self/counter", "text", progress=True))
    with pytest.raises(client.InputRequired):
        list(node.process.client.stream("self/counter", {"reports": True}, progress=True))
