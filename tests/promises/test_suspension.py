"""A laptop that the top has removed loses its district's private journal too, on real nodes."""

import re
import shlex

import pytest

from tests.promises import world
from tests.promises.world import wait_until

pytestmark = pytest.mark.slow("processes")


def test_district_suspends_a_stolen_laptop_and_its_owner_decides():
    with world.directory() as path:
        hq, north, n1 = (world.node(path, name) for name in ("hq", "north", "n1"))
        with world.running(hq, north, n1):
            for parent, child, names in (
                (hq, north, ["stock"]),
                (north, n1, ["stock", "patients"]),
            ):
                rights = [f"--allow=journal:{name}" for name in names]
                made = parent.must("invite", "--name", child.name, *rights)
                child.join(made.out.strip(), "--name", parent.name)
            for journal in ("stock", "patients"):
                n1.must("journal", "append", journal, "forged")
            wait_until(lambda: "forged" in north.type("journal", "read", "patients").out, "an edit")
            wait_until(lambda: "north/n1" in hq.type("journal", "writers", "stock").out, "a name")

            report = hq.must("trust", "remove", "north/n1", "--undo-after", "1h", "--yes")
            assert "journals that this node does not share are not undone" in report.err
            assert "cannot see beyond its direct peers" in report.err
            wait_until(lambda: "suspended" in north.must("trust", "list").out, "the suspension")
            assert "suspended" in north.must("peers").out
            assert "to fix n1" not in north.must("status").out  # that would only name `status`
            (command,) = re.findall(r"akshi-node (trust remove [^;]*)", north.type("status").err)

            north.process.stop()
            assert "has removed n1" in north.must("journal", "read", "patients").err
            north.must("trust", "add", "n1", "--reinstate")
            assert "has removed n1" not in north.must("journal", "read", "patients").err

            north.start()
            assert "suspended" not in north.must("trust", "list").out
            north.must(*shlex.split(command), "--yes")
            wait_until(
                lambda: "forged" not in north.must("journal", "read", "patients").out, "undo"
            )
