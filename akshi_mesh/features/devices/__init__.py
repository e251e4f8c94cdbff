"""Connect your own devices, and remove a lost one everywhere.

The devices form a group whose signed records (`identity/device_group.py`) each node turns into
ordinary trust entries. Start with `service.py`. Spec: docs/spec/devices.md.

    state.py      security/devices.cbor
    entries.py    keeps the trust entries in step with the members
    exchange.py   gossips records, and runs both sides of a join
    contacts.py   publishes this node's addresses, and uses those of the others
    listing.py    describes the devices to the owner
"""
