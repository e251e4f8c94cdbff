"""The rule `send NODE/AGENT if documents` lasts only as long as the device is the owner's."""

from functools import partial
from types import SimpleNamespace

import pytest

from akshi_mesh.assistant.documents.own_agents import OwnDocumentsAgents
from akshi_mesh.features.devices.service import DevicesService
from tests.akshi_mesh.features.devices.member import Member
from tests.device_groups import departure, key, new_group, removal

ENDINGS = {
    "removed": lambda server: server.receive(removal, "desktop"),
    "left": lambda server: server.receive(departure, "desktop"),
    "blocked": lambda server: server.block("desktop"),
    "restricted": lambda server: server.restrict("desktop"),
}


def documents_agents(member):
    """Return what `member` knows, if each peer's last hello advertised a documents agent."""
    devices = SimpleNamespace(_state=member.state, _node=member, entries=member.entries)
    devices.role_of = partial(DevicesService.role_of, devices)
    group = SimpleNamespace(is_unrestricted=partial(DevicesService.is_unrestricted, devices))
    mesh = SimpleNamespace(support=SimpleNamespace(advertises=lambda _peer, _name: True))
    return OwnDocumentsAgents(SimpleNamespace(me=key("server"), mesh=mesh, devices=group))


@pytest.mark.parametrize("ending", ENDINGS)
def test_agent_stops_being_the_owners_with_its_device(ending):
    server = Member("server").join(new_group("server", "laptop", "desktop"))
    agents = documents_agents(server)
    assert agents.includes(key("desktop"), "papers")
    ENDINGS[ending](server)
    assert not agents.includes(key("desktop"), "papers")
    assert agents.includes(key("laptop"), "papers")
    assert not agents.includes(key("stranger"), "papers")
