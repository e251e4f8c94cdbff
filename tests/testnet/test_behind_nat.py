"""Nodes that cannot reach each other join, and exchange a chat, a file and journal entries."""

import pytest

from tests.brokers import needs_broker
from tests.testnet.namespaces import in_namespaces, needs_routers

pytestmark = pytest.mark.slow("extended")


@needs_broker
@needs_routers
def test_two_homes_behind_nat_and_an_office_behind_a_proxy_work_together() -> None:
    ben, cat = in_namespaces("tests.testnet.behind_nat")
    assert ben.startswith("ben through ")
    assert cat == "cat through wss://198.51.100.1:443"
