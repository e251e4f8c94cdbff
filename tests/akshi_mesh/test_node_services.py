"""A whole node connects the parts that other tests connect by hand."""

import pytest

from akshi_mesh.features.task.operations import send
from akshi_mesh.transport.link import Link
from bench.local_node import add_trust, local_node, wait_linked, wait_until
from testnet.processes import NodeProcess

pytestmark = pytest.mark.slow("processes")


async def test_node_asks_the_link_before_it_repeats_a_task(tmp_path, monkeypatch):
    arrivals = []
    answers = []
    is_in_transit = Link.is_in_transit

    def record_answer(link, sent_at):
        answers.append(is_in_transit(link, sent_at))
        return answers[-1]

    def drop(*envelope):
        arrivals.append(envelope)
        return ()

    monkeypatch.setattr(Link, "is_in_transit", record_answer)
    homes = [NodeProcess.create(name, tmp_path / name, "") for name in "ab"]
    async with local_node(homes[0]) as a, local_node(homes[1]) as b:
        await add_trust(b, str(a.did), None, allow=("a2a:echo",))
        await add_trust(a, str(b.did), str(b.node.bound), allow=())
        await wait_linked(a, str(b.did))
        monkeypatch.setattr(b.mesh, "_envelope", drop)
        await a.call(send, f"{b.did}/echo", "hello")
        await wait_until(lambda: bool(answers) or len(arrivals) > 1, poll_s=0.05)
    assert answers[:1] == [True]
