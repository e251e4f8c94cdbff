"""A sponsor warns its owner when a device on release 0.5 cannot take over its blocks."""

from unittest.mock import MagicMock

import pytest

from akshi_mesh.features.devices.exchange import GroupMessage
from akshi_mesh.features.devices.listing import ANNOUNCED_MS
from akshi_mesh.features.devices.service import DevicesService
from sync.support import Feature
from tests.akshi_mesh.features.devices.member import Member, did
from tests.device_groups import GROUP, admission, key, new_group, signer


def after_join(folder, *, is_old=True, is_blocking=True, sponsor="server"):
    """Return the service, node and member `server`, once `sponsor` has added `laptop`."""
    server = Member("server")
    node = MagicMock(me=key("server"), key=signer("server"), trust=server.trust, agents={})
    node.home.security = folder
    node.mesh.support.lacks = lambda _peer, feature: is_old and feature is Feature.DEVICE_UPKEEP
    service = DevicesService(node)
    service._contacts = MagicMock()
    group = new_group("server", "desktop", "stolen")
    service._adopt(group)
    if is_blocking:
        server.block("stolen")
    server.trust.add(did("laptop"), name="laptop")
    service.add("laptop", None, host_only=False, addresses=())
    record = admission(group, sponsor, "laptop")
    service.exchange.receive(key("laptop"), GroupMessage(GROUP, (record,)).encode())
    return service, node, server


def places_that_warn(service, node):
    texts = {
        "notification": str(node.notify.announce_device.call_args_list),
        "status": " ".join(service.listing.warnings()),
        "list": service.listing.devices()[key("laptop")].note,
    }
    return {place for place, text in texts.items() if "may trust stolen" in text}


def test_owner_is_warned_and_status_stops_after_a_day(tmp_path):
    service, node, server = after_join(tmp_path)
    assert places_that_warn(service, node) == {"notification", "status", "list"}
    server.now_ms += ANNOUNCED_MS
    assert places_that_warn(service, node) == {"notification", "list"}


@pytest.mark.parametrize(
    "case", [{"is_old": False}, {"is_blocking": False}, {"sponsor": "desktop"}], ids=str
)
def test_no_warning_unless_this_node_added_an_old_device_while_it_blocks_one(case, tmp_path):
    service, node, _ = after_join(tmp_path, **case)
    assert places_that_warn(service, node) == set()
