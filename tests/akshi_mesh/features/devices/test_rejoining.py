"""A dropped device joins again, on real nodes."""

import os
import signal
import time

import pytest

from tests.akshi_mesh.features.devices.removal import remove
from tests.akshi_mesh.features.devices.world import add_device, wait_trusting
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


def test_device_that_learns_of_its_drop_while_it_joins_is_admitted():
    with world.directory() as directory:
        nodes = [world.node(directory, name) for name in ("server", "desktop", "laptop", "nas")]
        server, desktop, laptop, nas = nodes
        with world.running(*nodes):
            code = add_device(server, desktop)
            add_device(server, laptop)
            add_device(laptop, nas)
            wait_trusting(server, desktop, laptop, nas)
            wait_trusting(nas, server, desktop, laptop)
            nas.process.stop()
            laptop.process.stop()
            kept = ("--keep", "server", "--keep", "desktop")
            assert "dropped: nas" in remove(server, code, "laptop", *kept, "--yes").out
            wait_trusting(desktop, server)
            invitation = server.must("devices", "add", "nas").out
            # Each dial ends with the roster after five seconds. Let the desktop's end first.
            os.kill(server.pid, signal.SIGSTOP)
            try:
                nas.start()
                time.sleep(1)
            finally:
                os.kill(server.pid, signal.SIGCONT)
            joined = nas.join(invitation, "--accept")
            assert joined.code == 0, joined
            wait_trusting(nas, server, desktop)
