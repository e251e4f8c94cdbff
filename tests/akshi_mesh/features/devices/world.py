"""Helpers for tests that build a device group from real nodes."""

import re

from akshi_mesh.features.devices import operations
from tests.promises import world


def recovery_code(typed):
    """Return the code that `devices add` printed, or None if the group already existed."""
    found = re.search(r"recovery code: (\S+)", typed.err)
    return found and found[1]


def add_device(sponsor, new, *options, join_options=()):
    """Add `new` with two commands, and return the recovery code if that created the group."""
    added = sponsor.must("devices", "add", new.name, "--own-name", sponsor.name, *options)
    joined = new.join(added.out, "--accept", *join_options)
    assert joined.code == 0, joined
    return recovery_code(added)


def devices_of(node):
    return {device.name: device for device in node.process.client.call(operations.list_)}


def trusted_by(node):
    return {entry["name"]: entry for entry in node.must("trust", "list", "--json").objects}


def wait_trusting(node, *others):
    """Wait until `node` trusts exactly `others`."""
    expected = {other.did for other in others}
    world.wait_until(
        lambda: {entry["did"] for entry in trusted_by(node).values()} == expected,
        f"{[other.name for other in others]} as the peers of {node.name}",
    )
