"""Who is told about a removal, and who may ask what a former member changed."""

from contextlib import suppress
from types import SimpleNamespace

import pytest

from akshi_mesh.features.devices.dropped import ANSWERED_MS, DroppedDevices
from akshi_mesh.features.devices.exchange import GroupMessage
from akshi_mesh.features.devices.review import DeviceReviews
from identity.device_records import DeviceRole
from tests.akshi_mesh.features.devices.member import Member
from tests.device_groups import GROUP, admission, key, new_group, removal


@pytest.fixture
def server():
    """A member that has removed the lost `laptop`, and dropped the `nas` that it had added."""
    server = Member("server").join(new_group("server", "laptop", "desktop"))
    server.receive(admission, "laptop", "nas")
    server.receive(admission, "desktop", "rented", role=DeviceRole.HOST_ONLY)
    server.receive(removal, "laptop")
    return server


def test_only_a_recently_dropped_device_may_connect_for_the_roster(server):
    dropped = DroppedDevices(server.state, SimpleNamespace(trust=server.trust))
    assert [name for name in ("laptop", "nas", "other") if dropped.is_owed(key(name))] == ["nas"]
    server.now_ms += ANSWERED_MS
    assert not dropped.is_owed(key("nas"))


@pytest.mark.parametrize(("sponsor", "kept"), [("server", True), ("laptop", False), ("tv", False)])
def test_dropped_device_keeps_only_a_member_as_its_sponsor_and_only_while_it_joins(sponsor, kept):
    nas = Member("nas")
    group = new_group("server", "laptop", "desktop")
    for name in ("nas", "tv"):
        assert group.add(admission(group, "laptop", name))
    with nas.join(group).entries.joining_through(key(sponsor)):
        nas.receive(removal, "laptop")
        trusted = [name for name in ("server", "laptop", "desktop", "tv") if nas.entry(name)]
        assert trusted == [sponsor][:kept]
    nas.entries.apply()
    assert nas.entry(sponsor) is None


def test_dropped_device_stops_trusting_its_sponsor_when_the_join_fails():
    group = new_group("server", "laptop", "desktop")
    assert group.add(admission(group, "laptop", "nas"))
    nas = Member("nas").join(group)
    with suppress(TimeoutError), nas.entries.joining_through(key("server")):
        nas.receive(removal, "laptop")
        raise TimeoutError
    assert nas.entry("server")
    nas.entries.apply()
    assert nas.entry("server") is None


@pytest.mark.parametrize(("asker", "is_answered"), [("desktop", True), ("rented", False)])
def test_only_an_own_device_gets_a_review(server, asker, is_answered):
    sent = []
    router = SimpleNamespace(send=lambda *message: sent.append(message))
    node = SimpleNamespace(trust=server.trust, me=key("server"), router=router)
    DeviceReviews(server.state, node).receive(key(asker), GroupMessage(GROUP, review=key("other")))
    assert bool(sent) is is_answered
