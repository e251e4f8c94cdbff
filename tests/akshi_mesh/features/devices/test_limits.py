"""An admission never undoes a block or a restriction."""

import pytest

from akshi_mesh.api.options import NO_EXPIRY
from akshi_mesh.features.devices.limits import added_before_restriction
from akshi_mesh.features.trust.permissions import WorkPermissions
from identity.device_records import DeviceDeparture, DeviceRole
from tests.akshi_mesh.features.devices.member import Member, did
from tests.device_groups import (
    admission,
    departure,
    key,
    new_group,
    removal,
    retiring_roster,
    signed,
    signer,
)

RESTRICTIONS = {
    "right": lambda trust: trust.remove_right("laptop", "inference:*"),
    "capability": lambda trust: trust.remove_capability("laptop", "filesystem", is_alone=True),
    "budget": lambda trust: trust.add("laptop", spend="0.01USD/day"),
    "rate": lambda trust: trust.add("laptop", rate="1/h"),
    "expiry": lambda trust: trust.add("laptop", until_ms=99),
}


@pytest.fixture
def server():
    return Member("server").join(new_group("server", "laptop", "desktop"))


@pytest.fixture
def restricted(server):
    server.restrict("laptop")
    server.receive(admission, "laptop", "twin", added_ms=5)
    return server


@pytest.mark.parametrize("restriction", RESTRICTIONS)
def test_later_devices_share_each_kind_of_restriction(server, restriction):
    RESTRICTIONS[restriction](server.trust)
    server.receive(admission, "laptop", "twin")
    server.receive(admission, "twin", "third")
    assert server.limits("third") == server.limits("laptop") != server.limits("desktop")
    assert server.trust.sponsor_of(key("third")) == key("laptop")


def test_larger_budget_is_not_a_restriction(server):
    server.trust.add("laptop", spend="9.00USD/day")
    server.receive(admission, "laptop", "twin")
    assert server.limits("twin") == server.limits("desktop")


def test_spending_is_also_charged_to_the_restricted_sponsor(restricted):
    permissions = WorkPermissions(signer("server").did, restricted.trust, client_of=str)
    parties = permissions.for_model(key("twin"), "big")
    budgets = {party.who: party.spend_per_day.micro for party in parties}
    assert budgets == {did("twin"): 10_000, did("laptop"): 10_000}


def test_earlier_devices_keep_their_rights_and_are_listed(server):
    server.receive(admission, "laptop", "nas")
    assert added_before_restriction(server.state, server.trust.store, "laptop") == set()
    server.restrict("laptop")
    server.receive(admission, "laptop", "twin")
    assert server.limits("nas") == server.limits("desktop")
    assert added_before_restriction(server.state, server.trust.store, "laptop") == {key("nas")}


def test_limits_follow_a_change_made_while_the_node_was_stopped(tmp_path):
    (tmp_path / "security").mkdir(mode=0o700)
    server = Member("server", tmp_path).join(new_group("server", "laptop"))
    server.restrict("laptop")
    server.receive(admission, "laptop", "twin")
    server.trust.add("twin", allow=["a2a:reader"])
    server.trust.remove_right("laptop", "inference:*")
    server = Member("server", tmp_path)
    assert list(map(str, server.entry("twin").rights)) == ["a2a:reader"]
    assert server.trust.sponsor_of(key("twin")) == key("laptop")


def test_sponsor_that_left_at_once_does_not_hide_the_restricted_device(restricted):
    group = restricted.state.group
    group.add(admission(group, "laptop", "cutout"))
    group.add(admission(group, "cutout", "third"))
    restricted.receive(departure, "cutout")
    assert restricted.limits("third") == restricted.limits("laptop")


def test_leaving_does_not_free_the_added_device_even_after_a_roster(restricted):
    restricted.receive(departure, "laptop")
    restricted.receive(retiring_roster, "desktop")
    restricted.receive(admission, "twin", "third")
    assert list(restricted.trust.store) == []


@pytest.mark.parametrize("act", ["restrict", "block"])
def test_readmission_by_another_device_undoes_nothing(server, act):
    getattr(server, act)("laptop")
    server.receive(departure, "laptop")
    server.receive(admission, "desktop", "laptop", added_ms=9)
    assert server.entry("laptop") is None
    server.accept("laptop")
    assert server.limits("laptop") == server.limits("desktop")


def test_switching_roles_does_not_restore_rights(server):
    server.receive(admission, "desktop", "tablet", added_ms=5)
    server.restrict("tablet")
    server.receive(admission, "tablet", "twin")
    server.receive(admission, "twin", "tablet", role=DeviceRole.HOST_ONLY, added_ms=1)
    server.receive(lambda _group: signed(DeviceDeparture(key("tablet"), 1), "tablet"))
    assert server.state.members()[key("tablet")].is_full
    assert not server.entry("tablet").covers("a2a", "reader")


def test_backdated_cycle_does_not_detach_keys_from_a_blocked_device(server):
    server.block("laptop")
    server.receive(admission, "laptop", "twin", added_ms=5)
    server.receive(admission, "twin", "third", added_ms=5)
    server.receive(admission, "third", "twin", added_ms=1)
    server.receive(removal, "desktop")
    assert list(server.trust.store) == []


def test_retired_sponsor_limits_nothing(restricted):
    restricted.receive(retiring_roster, "laptop")
    assert restricted.limits("twin") == restricted.limits("desktop")
    assert restricted.trust.sponsor_of(key("twin")) == key("twin")


def test_retiring_a_limited_device_passes_its_devices_to_the_restricted_one(restricted):
    restricted.receive(admission, "twin", "third")
    restricted.receive(retiring_roster, "twin")
    assert restricted.limits("third") == restricted.limits("laptop")


def test_lifting_the_restriction_ends_the_sharing(restricted):
    restricted.trust.add("laptop", allow=["a2a:*"], spend="5.00USD/day")
    restricted.entries.apply()
    assert restricted.limits("twin") == restricted.limits("desktop")
    assert restricted.state.limited == {}


@pytest.mark.parametrize("way", ["accept", "until none"])
def test_expired_entry_can_be_renewed(server, way):
    server.trust.add("laptop", until_ms=5)
    server.now_ms = 6
    if way == "accept":
        server.accept("laptop")
    else:
        server.trust.add("laptop", until_ms=NO_EXPIRY)
    assert server.trust.is_own_device(key("laptop"))


def test_new_device_inherits_blocks_except_for_devices_that_the_sponsor_trusts(server):
    server.receive(admission, "laptop", "nas")
    server.block("laptop")
    server.receive(admission, "laptop", "twin")
    server.receive(admission, "server", "new")
    new = Member("new")
    new.trust.add(did("laptop"), approves=True)
    new.join(server.state.group, server.entries.blocks())
    new.receive(admission, "twin", "third")
    assert {entry.petname for entry in new.trust.store} == {"server", "desktop", "nas"}


def test_device_does_not_inherit_a_database_from_the_device_that_added_it(server):
    def databases(name):
        return [
            str(cap) for cap in server.trust.store.get(key(name)).scope.caps if cap.names_database
        ]

    server.restrict("laptop")
    server.trust.add("laptop", caps=["postgres:stock"])
    server.receive(admission, "laptop", "twin")
    server.trust.add("laptop", caps=["postgres:orders"])
    server.receive(admission, "desktop", "third")

    assert len(databases("laptop")) == 2
    assert databases("twin") == databases("desktop") == databases("third") == []
