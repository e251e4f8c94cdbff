"""`backup --take-over`, which makes this machine the one that runs its device's key."""

from akshi_mesh.cli import output
from akshi_mesh.cli.recovery import read_recovery_key
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import Refused
from akshi_mesh.features.backups import operations
from akshi_mesh.features.backups.generations.files import (
    Generations,
    begin_generation,
    known_generations,
    sign_generation,
)
from akshi_mesh.features.devices.hooks import stored_group
from akshi_mesh.process.home import did_of
from identity.keys import Did


def take_over(session: Session) -> None:
    """Ask for the recovery code, and sign a generation that supersedes all that the home knows."""
    session.require_home()
    home = session.home
    group = stored_group(home).id or Generations.load(home).group
    if not group:
        why = "this node is not in a device group, so no other machine can have replaced it"
        raise Refused(why)
    did = did_of(home)
    output.note("any other machine with this device's key will stand down; its data is not merged")
    recovery = read_recovery_key(str(Did(group)))
    with session.node_or_lock() as node:
        if node is None:
            begin_generation(home, did.public_key, recovery, ())
        else:
            earlier = known_generations(home, did.public_key)
            own = sign_generation(did.public_key, recovery, earlier)
            node.call(operations.take_over, own.encode())
    session.answer({"did": str(did), "running": node is not None}, text="this machine took over")
    if node is None:
        output.hint("akshi-node run --detach")
