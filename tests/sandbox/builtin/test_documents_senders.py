"""Who gets whole files from a documents agent, and which agents an assistant asks for them."""

from types import SimpleNamespace

import pytest

from identity.keys import Did
from sandbox.agent_spec import PeerDescription
from sandbox.assistant.calls.documents import may_get_files, own_agents
from tests.sandbox.fakes import task

NODES = {
    name: str(Did(bytes([number]) * 32))
    for number, name in enumerate(("me", "server", "restricted", "guest"), 1)
}
DEVICES = SimpleNamespace(
    role_of=lambda key: "full" if key[:1] in (b"\2", b"\3") else "",
    is_unrestricted=lambda key: key[:1] == b"\2",
)


def context(route, devices=DEVICES, originator=""):
    """`route` is the sending node, or the hops of a delegation chain."""
    hops = tuple(route.format(**NODES).split())
    chain = hops if "/" in route else ()
    run = task(sender=hops[-1], originator=NODES.get(originator, hops[-1]), chain=chain)
    ports = SimpleNamespace(devices=devices)
    agent = SimpleNamespace(peer_descriptions=[PeerDescription("server/papers", documents=True)])
    return SimpleNamespace(task=run, agent=agent, me=NODES["me"], ports=ports, resolve=NODES.get)


@pytest.mark.parametrize(
    "route", ["{me}", "{server}", "{me} {me}/assistant", "{server} {server}/assistant"]
)
def test_own_node_and_unrestricted_devices_get_files(route):
    assert may_get_files(context(route))


@pytest.mark.parametrize(
    "route",
    [
        "{guest}",
        "{restricted}",
        "{guest} {server}/assistant",
        "{guest} {me}/assistant",
        "{restricted} {server}/assistant",
        "{server} {guest}/assistant",
        "{server} {server}/client.app {server}/assistant",
        "{me} {me}/client.app",
        "{server}/assistant",
    ],
)
def test_others_get_no_files_even_through_an_agent(route):
    assert not may_get_files(context(route))


def test_restricted_device_gets_no_files_by_continuing_a_conversation():
    assert not may_get_files(context("{server}", originator="restricted"))


def test_node_without_a_device_group_serves_only_itself():
    assert may_get_files(context("{me}", devices=None))
    assert not may_get_files(context("{server}", devices=None))


def test_only_documents_agents_on_own_devices_are_asked_and_only_for_the_owner():
    own = ["self/documents", "server/papers"]
    agents = [*own, "guest/documents", "server/coder", "@pool/documents"]
    assert own_agents(context("{me}"), agents) == own
    assert own_agents(context("{guest}"), agents) == []
