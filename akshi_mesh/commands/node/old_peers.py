"""Stop `restart` from cutting off peers that only the running release can link with."""

from typing import TYPE_CHECKING

from akshi_mesh.cli import output
from akshi_mesh.errors import Refused
from sync.support import OLDEST_RELEASE, RELEASE, is_before

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import NodeStatus


def check_old_peers(status: NodeStatus, *, is_agreed: bool) -> None:
    """Name the peers that an upgrade of the running node would cut off.

    `status` may come from any earlier release, so a peer may lack the newer keys.

    Raises:
        Refused: There are such peers, and the owner has not agreed.
    """
    if not is_before(status["version"], RELEASE):
        return
    names = [
        f"{peer['name'] or peer['did']} ({release})"
        for peer in status["peers"]
        if (release := peer.get("release")) and is_before(release, OLDEST_RELEASE)
        if peer.get("cause") != "release"  # the running node has already cut that one off
    ]
    if not names:
        return
    why = (
        f"release {RELEASE} does not link with these peers, which last ran a release before "
        f"{OLDEST_RELEASE}: {', '.join(names)}. They will get no revocations, and their `keep` may "
        "delete entries that they cannot deliver"
    )
    if not is_agreed:
        hint = f"upgrade them to {OLDEST_RELEASE} first, or cut them off: akshi-node restart --yes"
        raise Refused(f"did not restart, because {why}", hint=hint)
    output.note(why)
