"""Tests that test_slim_distribution.py runs in an environment without the full package.

The other tests of the client start their nodes with `testnet`. These get a running node instead.
"""

import os
import pickle
from dataclasses import dataclass
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

import anyio
import pytest

from akshi_mesh import client
from akshi_mesh.api.operation import Operation
from akshi_mesh.client import connect

ROOT = Path(__file__).parents[3]


@dataclass
class Order:
    units: int


@pytest.fixture
def node():
    with connect() as node:
        yield node


def test_the_node_and_its_libraries_are_absent():
    assert not any(map(find_spec, ("akshi_mesh.node", "click", "structlog", "trio", "wasmtime")))
    with pytest.raises(ImportError, match="testnet needs the full package"):
        import_module("testnet.pytest_plugin")


def test_every_operation_has_its_result_type():
    results = []
    for file in ROOT.glob("akshi_mesh/features/*/operations.py"):
        module = import_module(f"akshi_mesh.features.{file.parent.name}.operations")
        results += [item.result for item in vars(module).values() if isinstance(item, Operation)]
    assert len(results) > 100


@pytest.mark.parametrize("text", ["short", "long " * 20_000], ids=len)
def test_text_round_trips(node, text):
    assert node.ask("self/plain", text) == "".join(node.stream("self/plain", text)) == text


def test_handle_carries_questions_values_and_files(node):
    task = node.task(node.send("self/plain", "echo").id)
    with pytest.raises(client.InputRequired) as asked:
        task.result()
    assert pickle.loads(pickle.dumps(asked.value)).question == "What?"
    task.reply(Order(3), files=[__file__])
    assert task.result(returns=Order) == Order(3)
    assert [file.content for file in task.files()] == [Path(__file__).read_bytes()]


def test_request_all_returns_typed_values(node):
    answers = node.request_all("@all/plain", Order(1), returns=Order, wait_s=300)
    assert list(answers.values()) == [Order(1)]


def test_map_takes_values_and_files(node, tmp_path):
    value, file = node.map(
        "self/plain", [Order(1), Path(__file__)], returns=Order, state=tmp_path / "state"
    )
    assert value["value"] == Order(1)
    assert "value" not in file


def test_journal_is_written_followed_and_erased(node):
    entry = node.append("slim", "Zoë")
    assert [entry["text"] for entry in node.follow("slim", wait=False)] == ["Zoë"]
    node.erase("slim", entry["id"])
    assert list(node.read("slim")) == []


def test_async_client_connects_with_a_token():
    async def main():
        async with connect(os.environ["NODE_URL"]) as node:
            return await node.request("self/plain", Order(2), returns=Order)

    assert anyio.run(main) == Order(2)
