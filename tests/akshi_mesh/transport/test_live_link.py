"""Only a few links through brokers get a wide window, because a broker buffers their data."""

from unittest.mock import Mock

from akshi_mesh.transport.base import Connection
from akshi_mesh.transport.limits import THROUGH
from akshi_mesh.transport.link import Link
from akshi_mesh.transport.live_link import WIDE_AT_BROKERS_MAX, LiveLink


def live_link(address: str) -> LiveLink:
    connection = Connection(bytes(32), address, stream=Mock(), writer=Mock(), reader=Mock())
    return LiveLink(connection, Mock(Link), dialled_by_us=True, upgrade_at=0.0, used_at=0.0)


def test_widen_limits_broker_links_but_not_direct_links() -> None:
    at_broker = [live_link(f"{THROUGH}nats://broker:4222") for _ in range(WIDE_AT_BROKERS_MAX + 1)]
    links = [live_link("192.0.2.1:4821"), *at_broker, live_link("192.0.2.2:4821")]
    for live in links:
        live.widen(links)
    narrow = [live for live in links if not live.link.widen.called]
    assert narrow == [at_broker[-1]]
