"""Device groups on real nodes: upgrading an existing pair, and host-only devices."""

import pytest

from tests.akshi_mesh.features.devices.world import (
    devices_of,
    recovery_code,
    trusted_by,
    wait_trusting,
)
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

AGENTS = world.agent("scribe", "scribe", capabilities=["journal"])
COMPLETED = "TASK_STATE_COMPLETED"


def test_paired_nodes_upgrade_to_group_and_add_host_only_device():
    with world.directory() as directory:
        server, laptop = (world.node(directory, name) for name in ("server", "laptop"))
        rented = world.node(directory, "rented", AGENTS)
        with world.running(server, laptop, rented):
            invitation = server.must("invite", "--own-device", "--name", "laptop").out
            assert laptop.join(invitation, "--name", "home").code == 0
            assert "has not added" in laptop.type("devices", "accept", "home").err
            assert "--paired" in server.type("devices", "add", "laptop").err
            added = server.must("devices", "add", "laptop", "--paired", "--own-name", "server")
            assert recovery_code(added)
            assert devices_of(server)["laptop"].state == "pending"
            assert not trusted_by(laptop)["home"]["approves"]
            laptop.must("devices", "accept", "home")
            assert trusted_by(laptop)["home"]["approves"]

            invitation = laptop.must("devices", "add", "rented", "--host-only").out
            assert "--accept" in rented.join(invitation).err
            assert trusted_by(rented) == {}
            assert rented.join(invitation, "--accept").code == 0
            wait_trusting(server, laptop, rented)
            assert server.ask("rented/scribe", "hello")["state"] == COMPLETED
            entry = trusted_by(server)["rented"]
            assert (entry["allow"], entry["caps"], entry["approves"]) == ([], [], False)
            assert "host-only" in rented.type("devices", "add", "other").err
            world.wait_until(lambda: "scribe" in server.must("devices", "list").out, "its agent")
            assert "iroh://" in server.type("devices", "relay", "nats://127.0.0.1:1").err

            rented.must("devices", "leave")
            assert trusted_by(rented) == {}
            wait_trusting(server, laptop)
            wait_trusting(laptop, server)
            laptop.process.stop()
            world.wait_until(lambda: devices_of(server)["laptop"].state == "offline", "disconnect")
            assert "last seen" in server.must("devices", "list").out
            (report,) = server.type("doctor", "--json").objects
            findings = {row["what"]: row["ok"] for row in report["findings"]}
            assert findings["peer laptop"]
            assert findings.get("listen", True)
