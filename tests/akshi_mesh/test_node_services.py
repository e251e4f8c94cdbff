"""A whole node connects the parts that other tests connect by hand."""

from unittest.mock import Mock

import pytest

from akshi_mesh.features.task.operations import send
from akshi_mesh.transport.link import Link
from bench.local_node import add_trust, local_node, wait_linked, wait_until
from sandbox.errors import PortRefused
from sync.errors import StoreUnreadable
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


async def test_unreadable_schedule_run_refuses_the_agents_call(tmp_path, monkeypatch):
    async with local_node(NodeProcess.create("a", tmp_path / "a", "")) as node:
        assert node.ports.run_terms(b"task") is None
        with monkeypatch.context() as patch:
            failure = StoreUnreadable("node.db", "I/O error")
            patch.setattr(type(node.database), "rows", Mock(side_effect=failure))
            with pytest.raises(PortRefused, match="disk"):
                node.ports.run_terms(b"task")


async def test_attended_tasks_need_an_unrestricted_device(tmp_path, monkeypatch):
    async with local_node(NodeProcess.create("a", tmp_path / "a", "")) as node:
        monkeypatch.setattr(node.devices, "role_of", lambda _key: "full")
        monkeypatch.setattr(node.devices, "is_unrestricted", lambda key: key == b"laptop")
        assert node.agent_host.attempts.is_unrestricted_device(b"laptop")
        assert not node.agent_host.attempts.is_unrestricted_device(b"restricted")


async def test_new_messenger_is_advertised_to_its_agents_node(tmp_path, monkeypatch):
    async with local_node(NodeProcess.create("a", tmp_path / "a", "")) as node:
        told = []
        monkeypatch.setattr(node.mesh, "announce_for", told.extend)
        node.hooks.notice_sinks.append(Mock(agent_nodes=lambda: [b"server"]))
        node.notify.sinks_changed()
        node.hooks.notice_sinks.pop()
        assert told == [b"server"]
