"""`doctor` warns of devices that depend on a third one, without changing its exit code."""

from types import SimpleNamespace

import pytest

from akshi_mesh.commands.node import doctor
from akshi_mesh.features.devices.operations import IndirectRoute, routes


@pytest.mark.parametrize(
    ("reachable", "is_own", "is_warning"),
    [(None, True, True), (True, True, True), (False, True, False), (None, False, False)],
)
def test_indirect_route_is_at_most_a_warning(reachable, is_own, is_warning):
    route = IndirectRoute("only while server is on", "listen", is_own)
    session = SimpleNamespace(
        home=SimpleNamespace(is_held=lambda: True),
        last_config=lambda: SimpleNamespace(mesh=SimpleNamespace(reachable=reachable)),
        call=lambda operation: [route] if operation is routes else [],
    )
    (finding,) = doctor._device_findings(session)
    assert finding["ok"]
    assert ("is_warning" in finding) is is_warning
