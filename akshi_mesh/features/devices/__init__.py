"""Connect your own devices, and remove a lost one everywhere.

The devices form a group whose signed records (`identity/device_group.py`) each node turns into
ordinary trust entries. Start with `service.py`. Spec: docs/spec/devices.md.

    state.py      security/devices.cbor
    entries.py    keeps the trust entries in step with the members
    limits.py     makes the devices that a restricted device adds share its limits
    names.py      chooses local names, and applies renames
    exchange.py   gossips records, and runs both sides of a join
    removal.py    plans and applies removals and renames
    handover.py   gives a restored device the current records
    dropped.py    sends the roster to devices that it leaves out
    review.py     stops and reports what a lost device left behind
    contacts.py   publishes this node's addresses, and uses those of the others
    routes.py     finds pairs that depend on a third device
    listing.py    describes the devices to the owner
"""
