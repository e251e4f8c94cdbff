"""Make a sealed copy of the node, and list the copies that it holds.

No operation turns copies on, because whoever chooses their recovery code can read the node's key.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import Done
from identity.keys import Did

if TYPE_CHECKING:
    from akshi_mesh.features.backups.service import BackupsService

COPY_S = 6 * 3_600.0  # a large home on a slow link


@dataclass(frozen=True, slots=True)
class CopyDelivery:
    """Whether a device, or the owner's folder, has the newest copy.

    Attributes:
        why: why it does not have the copy, or empty.
        is_same_machine: whether it would be lost together with this node.
        files_missing: how many of the journals' files it is not known to have.
        why_files_missing: the reasons for that, or empty.
    """

    holder: str
    has_copy: bool
    why: str = ""
    is_same_machine: bool = False
    files_missing: int = 0
    why_files_missing: str = ""


@dataclass(frozen=True, slots=True)
class CopyResult:
    """The newest copy, and where it is. `is_on` is false if automatic copies are off.

    Attributes:
        size_bytes: the size of the part that was made last: a full copy, or a difference.
        left_out: what the copy lacks, as sentences.
    """

    is_on: bool
    made_ms: int = 0
    size_bytes: int = 0
    deliveries: tuple[CopyDelivery, ...] = ()
    left_out: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class HeldCopy:
    """The newest copy that this node holds of the device with this `did`."""

    did: str
    received_ms: int


@dataclass(frozen=True, slots=True)
class RemoteCopies:
    """The copies of one device that the device named `holder` says it has.

    Attributes:
        has_answered: false if the holder is offline or silent.
        newest_ms: when its newest copy was made, or 0.
        complete_ms: when its newest complete copy was made, or 0.
    """

    holder: str
    has_answered: bool = False
    newest_ms: int = 0
    complete_ms: int = 0


operations = Operations("backups")


@operations.reads()
async def held(backups: BackupsService) -> list[HeldCopy]:
    """List the newest copy that this node holds of each other device."""
    return backups.holder.newest_copies()


@operations.reads()
async def held_elsewhere(backups: BackupsService, did: str) -> list[RemoteCopies]:
    """Ask your other linked devices for their newest copies of the device `did`."""
    return await backups.held_elsewhere(Did.parse(did).public_key)


@operations.changes(timeout_s=COPY_S)
async def copy(backups: BackupsService) -> CopyResult:
    """Reread the settings for copies, make a copy, and wait until each reachable holder has it.

    Example: akshi-node backup --now
    """
    return await backups.copy_now()


@operations.changes()
async def take_over(backups: BackupsService, record: bytes) -> Done:
    """Run as a generation that the recovery key signed, so that other machines stand down."""
    backups.generations.take_over(record)
    return {"note": "this machine took over"}
