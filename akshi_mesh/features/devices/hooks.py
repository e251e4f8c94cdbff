"""Add the device group's findings to `doctor`, and its notes to other commands."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.cli.session import Session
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


def has_others(session: Session) -> bool:
    from akshi_mesh.features.devices.state import FILE_NAME, GroupState
    from identity.errors import IdentityError

    try:
        state = GroupState(session.home.security / FILE_NAME, me=b"")
    except IdentityError:  # `doctor` reports the file
        return False
    return any(not device.ended_ms for device in state.known.values())


def findings(session: Session) -> list[Finding]:
    from akshi_mesh.api.findings import warned
    from akshi_mesh.features.devices import operations

    if not session.home.is_held():
        return []
    has_declined = session.last_config().mesh.reachable is False
    found = []
    for route in session.call(operations.routes):
        # Not a failure, because these devices do reach each other while the third one is on.
        finding: Finding = {"what": "devices", "ok": True, "why": route.why, "remedy": route.remedy}
        if route.is_own and not has_declined:
            finding["is_warning"] = True
        found.append(finding)
    removals = session.call(operations.removals)
    found += [warned("devices", notice.why, notice.remedy) for notice in removals]
    return found


def note_restricted(session: Session, who: str) -> None:
    """List the devices that a restricted member added earlier, which keep their permissions.

    This reads the files, because `trust` also works on a stopped node.
    """
    from akshi_mesh.cli import output
    from akshi_mesh.features.devices.limits import added_before_restriction
    from akshi_mesh.features.devices.state import FILE_NAME, GroupState
    from identity.errors import IdentityError
    from identity.files import load_trust

    path = session.home.security / FILE_NAME
    if not path.exists():
        return
    try:
        store = load_trust(session.home.path)
        state = GroupState(path, me=b"")
    except IdentityError:  # the change itself has succeeded, and `doctor` reports the file
        return
    if added := added_before_restriction(state, store, who):
        names = ", ".join(sorted(map(store.name_of, added)))
        output.note(f"{who} added these devices earlier, and they keep their permissions: {names}")
