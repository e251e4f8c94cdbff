"""Operations on the owner's device group. None of them receives the recovery code."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Literal

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import Done

if TYPE_CHECKING:
    from akshi_mesh.features.devices.service import DevicesService

JOIN_S = 40.0  # allows for timeouts on several addresses before a relay is tried
REVIEW_S = 90.0  # each device scans its audit log
DeviceState = Literal["here", "online", "offline", "blocked", "pending", "left", "dropped"]


@dataclass(frozen=True, slots=True)
class GroupDeviceInfo:
    """One of the owner's devices.

    Attributes:
        role: `full`, or `host-only` if the device may not use the other devices.
        state: `blocked` is a member that this node does not trust, `pending` is paired but has not
            joined the group, and `dropped` lost its membership when another device was removed.
        added_by: the device that added it; empty if the owner confirmed it with the recovery code.
        since_ms: when this node first trusted it as a member, or when this node's sponsor did.
        seen_ms: when it was last connected to this node.
        is_confirmed: whether it has applied every device removal that this node knows of.
        note: what the owner needs to know or do, or empty.
        limited_by: the restricted device whose limits and budget it shares here, or empty.
    """

    did: str
    name: str
    role: str
    state: DeviceState
    added_by: str = ""
    since_ms: int | None = None
    release: str = ""
    seen_ms: int | None = None
    agents: tuple[str, ...] = ()
    is_confirmed: bool = False
    note: str = ""
    limited_by: str = ""


@dataclass(frozen=True, slots=True)
class GroupIdentity:
    """The DIDs of this node and of its device group, if it is a member of one."""

    did: str
    group: str | None


@dataclass(frozen=True, slots=True)
class RemovalPlan:
    """A preview of removing devices from the owner's device group.

    Attributes:
        roster: the new member list, which must be signed with the group's recovery key.
        removed: the devices that the owner asked to remove.
        dropped: the devices that also lose their membership, because the device that added them is
            being removed or has left.
    """

    group: str
    roster: bytes
    removed: tuple[GroupDeviceInfo, ...]
    dropped: tuple[GroupDeviceInfo, ...]
    staying: tuple[GroupDeviceInfo, ...]


@dataclass(frozen=True, slots=True)
class RenamePlan:
    """A rename that must be signed with the group's recovery key."""

    group: str
    record: bytes


@dataclass(frozen=True, slots=True)
class ChangeInfo:
    """Something that a device changed, and the command that undoes it on the same node."""

    what: str
    undo: str


@dataclass(frozen=True, slots=True)
class DeviceReview:
    """What a former member changed on `device`, which is `self` for this node.

    Attributes:
        omitted: the number of further changes, which only a review on that device lists.
        error: why the device could not be asked, or empty.
    """

    device: str
    changes: tuple[ChangeInfo, ...] = ()
    omitted: int = 0
    error: str = ""


@dataclass(frozen=True, slots=True)
class IndirectRoute:
    """Devices that connect only through a third one. `is_own` if this node is one of them."""

    why: str
    remedy: str
    is_own: bool


@dataclass(frozen=True, slots=True)
class RemovalNotice:
    """A removal from the device group that the owner should know about."""

    why: str
    remedy: str


operations = Operations("devices")


@operations.reads()
async def list_(devices: DevicesService) -> list[GroupDeviceInfo]:
    """List your devices, with their state and agents.

    Example: akshi-node devices list
    """
    return await devices.listing.with_agents()


@operations.reads()
async def own_name(devices: DevicesService) -> str:
    """Return this device's name in your device group, or else the machine's host name."""
    return devices.listing.own_name()


@operations.reads()
async def routes(devices: DevicesService) -> list[IndirectRoute]:
    """List the devices that can only reach each other while one third device is on."""
    return devices.listing.routes()


@operations.reads()
async def removals(devices: DevicesService) -> list[RemovalNotice]:
    """Report if this device was removed, or if other devices have not confirmed a removal."""
    return devices.listing.removals()


@operations.reads()
async def check_add(devices: DevicesService, name: str, *, paired: bool = False) -> GroupIdentity:
    """Check that a device with this name can be added, and return the group that it would join."""
    return devices.check_add(name, paired=paired)


@operations.changes()
async def create(devices: DevicesService, group: str, roster: bytes) -> Done:
    """Create a device group from its DID and its first signed roster."""
    devices.create(group, roster)
    return {"note": "created a device group"}


@operations.changes()
async def add(
    devices: DevicesService,
    name: str,
    *,
    invitation_id: str | None = None,
    host_only: bool = False,
    addresses: Sequence[str] = (),
) -> Done:
    """Let the node that uses an invitation, or else the peer called `name`, join the group.

    `addresses` are additional addresses at which the members can reach this node.
    """
    devices.add(name, invitation_id, host_only=host_only, addresses=addresses)
    return {"note": f"{name} can now join your devices"}


@operations.changes(timeout_s=JOIN_S + 15)
async def accept(
    devices: DevicesService, name: Annotated[str, "The name or DID of one of your devices."]
) -> Done:
    """Join a paired device's group, or lift a member's block or limits.

    The group's full devices can then use all agents and models here, and approve requests.

    Example: akshi-node devices accept server
    """
    return {"note": await devices.accept(name)}


@operations.reads()
async def plan_removal(
    devices: DevicesService,
    names: Sequence[str],
    *,
    keep: Sequence[str] = (),
    retired: bool = False,
) -> RemovalPlan:
    """Draft the roster that removes these devices, and those that they added except `keep`.

    With `retired`, all other devices stay.
    """
    return devices.removals.plan(names, keep, retired=retired)


@operations.changes(urgent=True)
async def remove(
    devices: DevicesService, roster: bytes, *, retirements: Sequence[bytes] = ()
) -> list[GroupDeviceInfo]:
    """Apply and distribute a signed roster. Return the devices that have not confirmed it yet.

    `retirements` are signed statements that the removed devices were not lost.
    """
    return await devices.removals.remove(roster, retirements)


@operations.reads(timeout_s=REVIEW_S)
async def review(devices: DevicesService, name: str) -> list[DeviceReview]:
    """List what a removed or blocked device changed here and on each other member."""
    return await devices.reviews.review(devices.listing.find_former(name))


@operations.reads()
async def plan_rename(devices: DevicesService, name: str, new_name: str) -> RenamePlan:
    """Draft the record that renames a device."""
    return devices.removals.plan_rename(name, new_name)


@operations.changes()
async def rename(devices: DevicesService, record: bytes) -> Done:
    """Apply and distribute a signed rename."""
    return {"note": devices.removals.rename(record)}


@operations.changes(urgent=True, timeout_s=JOIN_S)
async def leave(
    devices: DevicesService,
    *,
    force: Annotated[bool, "Leave even if no other device can be told."] = False,
) -> Done:
    """Take this device out of its group.

    It stops trusting the other devices, and they stop trusting it.

    Example: akshi-node devices leave
    """
    return {"note": await devices.leave(force=force)}
