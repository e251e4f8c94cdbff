"""Read the device group from a home's files."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import StoredGroup
    from akshi_mesh.process.home import Home


def stored_group(home: Home) -> StoredGroup:
    from akshi_mesh.context.home_hooks import StoredGroup
    from akshi_mesh.features.devices.state import FILE_NAME, GroupState
    from akshi_mesh.process.home import did_of

    state = GroupState(home.security / FILE_NAME, me=did_of(home).public_key)
    members = state.members()
    names = {key: device.name for key, device in members.items()}
    names |= {key: device.name for key, device in state.known.items()}
    full_devices = [key for key, device in members.items() if device.is_full]
    group_id = state.group.id if state.group and members else None
    return StoredGroup(group_id, list(members), full_devices, state.removed, names)
