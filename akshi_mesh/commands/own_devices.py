"""Tell commands whether the owner has other devices, also on a stopped node."""

from akshi_mesh.cli.session import Session


def has_others(session: Session) -> bool:
    from akshi_mesh.features.devices.state import FILE_NAME, GroupState
    from identity.errors import IdentityError

    try:
        state = GroupState(session.home.security / FILE_NAME, me=b"")
    except IdentityError:  # `doctor` reports the file
        return False
    return any(not device.ended_ms for device in state.known.values())
