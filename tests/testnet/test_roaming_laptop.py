"""A device that changes networks, for `make test-nat`."""

import pytest

from tests.testnet.namespaces import in_namespaces, needs_routers
from tests.testnet.real_relay import URL

pytestmark = [pytest.mark.slow("homes"), pytest.mark.timeout(1_200)]


@needs_routers
def test_laptop_reaches_the_desktop_through_the_relay_while_the_server_is_off():
    lines = in_namespaces("tests.testnet.roaming_laptop")
    print(*lines, sep="\n")
    assert URL in lines[1]
    assert lines[3] == "direct again"
