"""What `trust` says about the device group."""

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.features.devices.limits import added_before_restriction
from akshi_mesh.features.devices.state import FILE_NAME, GroupState
from identity.errors import IdentityError
from identity.files import load_trust


def note_restricted(session: Session, who: str) -> None:
    """List the devices that a restricted member added earlier, which keep their permissions.

    This reads the files, because `trust` also works on a stopped node.
    """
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
