"""In both tiers, a task sees the same values before a restart of its node and after it."""

import shutil

import pytest

from akshi_mesh.features.approvals import operations as approvals
from testnet.processes import Testnet
from tests.forks import ForkedNode
from tests.promises.world import JSON_LOGS, WAIT_S, Node, wait_until
from tests.sandbox import step_values
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow, needs_jail]

_AGENT = """
import uuid
from dataclasses import dataclass, field
from datetime import datetime

import akshi
import step_values

@dataclass
class Order:
    seeds: int
    ref: uuid.UUID = field(default_factory=uuid.uuid4)
    at: datetime = field(default_factory=datetime.now)

def refusal(function, *arguments):
    try:
        akshi.step(function, *arguments)
    except (TypeError, akshi.StepFailed) as refused:
        return str(refused)

def numbers(count):
    return list(range(count))

def depth_of(value):
    return 1 + depth_of(value[0]) if value else 0

@akshi.typed
def answer(order: Order) -> dict:
    deep = step_values.nested(50_000)
    seen = {
        "order": str(order),
        "names": list({f"name {number}" for number in range(30)}),
        "checked": step_values.check(range(order.seeds)),
        "depth": depth_of(akshi.step(step_values.nested, 190)),
        "sum": sum(akshi.step(numbers, 80_000)),
        "refusals": [
            refusal(depth_of, deep),
            refusal(step_values.nested, 50_000),
            refusal(step_values.exploding),
        ],
    }
    akshi.approval("go", data=seen)
    return seen
"""
_CONFIG = """
[[agents]]
name = "orders{tier}"
source = "{at}"
tier = {tier}
"""


@pytest.fixture(scope="module")
def results(tmp_path_factory):
    """Return each tier's result. It has repeated its decision exactly, or the task would fail."""
    at = tmp_path_factory.mktemp("values")
    source = at / "source"
    source.mkdir()
    (source / "agent.py").write_text(_AGENT)
    shutil.copy(step_values.__file__, source)
    config = JSON_LOGS + "".join(_CONFIG.format(tier=tier, at=source) for tier in (1, 2))
    node = Node(ForkedNode.create("ann", at / "ann", config))

    def pending():
        return list(node.process.client.call(approvals.list_, state="pending"))

    with Testnet([node.process]).running():
        node.wait_agents_ready()
        client = node.process.client
        tasks = {tier: client.send(f"self/orders{tier}", '{"seeds": 60}') for tier in (1, 2)}

        def have_asked():
            for task in tasks.values():
                assert not task.info()["final"], task.info()["why"]
            return len(pending()) == 2

        wait_until(have_asked, "both decisions")
        node.start()
        client = node.process.client
        for request in pending():
            hashes = [bytes.fromhex(request["hash"])]
            client.call(approvals.answer, [request["id"]], hashes=hashes, decision="approve")
        return {
            tier: client.task(task.id).result(returns=dict, wait_s=WAIT_S)
            for tier, task in tasks.items()
        }


@pytest.mark.parametrize("tier", [1, 2])
def test_generated_values_come_back_whole(results, tier):
    wrong, refused = results[tier]["checked"]
    assert wrong == []
    assert refused < 10
    assert results[tier]["depth"] == 190
    assert results[tier]["sum"] == sum(range(80_000))


@pytest.mark.parametrize("tier", [1, 2])
def test_deep_and_exploding_values_are_refused(results, tier):
    argument, result, exploding = results[tier]["refusals"]
    assert "nested more than" in argument
    assert "nested more than" in result
    assert "exceeds 512 KiB" in exploding
