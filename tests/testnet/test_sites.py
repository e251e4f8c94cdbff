"""A hub and two leaf nodes carry links, a pool, mail and a revocation; a site also works alone."""

import pytest

from tests.brokers import needs_broker
from tests.testnet.namespaces import in_namespaces, needs_routers

pytestmark = [pytest.mark.slow("extended"), needs_broker, needs_routers]


def test_the_members_of_two_sites_work_together() -> None:
    done = in_namespaces("tests.testnet.sites")
    assert done == ["a link", "a pool", "mail and a revocation", "a site alone"]
