"""A node of the previous release lists and calls a typed agent."""

import json

import pytest

from tests.releases.nodes import PREVIOUS, Node, python_of, wait_for
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow("releases"), needs_jail]

AGENT = '''
"""Scales a number."""
import akshi, dataclasses

@dataclasses.dataclass
class Query:
    number: int
    factor: float = 0.5
    deep: list[list[list[list[list[list[list[list[int | None]]]]]]]] | None = None

@akshi.typed
def answer(query: Query) -> float:
    return query.number * query.factor
'''


def test_old_node_lists_and_calls_a_typed_agent(tmp_path):
    new = Node(tmp_path / "new")
    old = Node(tmp_path / "old", python_of(PREVIOUS))
    for node in (new, old):
        node.did = json.loads(node.command("init", "--json"))["did"]
        (node.home / "runtime.toml").write_text('[mesh]\nlisten = "127.0.0.1:0"\n')
    (tmp_path / "scale.py").write_text(AGENT)
    with (new.home / "runtime.toml").open("a") as config:
        config.write(f'[[agents]]\nname = "scale"\nsource = "{tmp_path}/scale.py"\n')
    new.command("trust", "add", old.did, "--name", "old", "--allow", "a2a:scale")
    old.command("trust", "add", new.did, "--name", "new")

    def result_of(text):
        task_id = old.send("new/scale", text)
        return wait_for(lambda: old.post("task_get", task_id=task_id)["result"])

    with new.running(), old.running("--peer", f"{new.did}@{new.post('status')['listen']}"):
        assert result_of('{"number": 3}')["artifacts"][0]["parts"] == [{"data": 1.5}]
        assert result_of('{"number": "3"}')["metadata"]["code"] == "invalid-input"
        assert "input_schema" in new.post("agents_show", agent="scale")
        (listed,) = wait_for(lambda: old.post("directory_agents", node="new")[0]["agents"])
        assert (listed["address"], listed["description"]) == ("new/scale", "Scales a number.")
