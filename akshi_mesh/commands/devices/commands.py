"""The `devices` commands. A new recovery code exists only in this process, never in the node."""

import secrets
import shlex
import socket
from collections.abc import Sequence
from typing import Annotated

from akshi_mesh.cli import output
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.cli.groups import CommandGroup
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.commands.devices import removal_commands
from akshi_mesh.commands.invite.consent import use_relay
from akshi_mesh.commands.invite.reachability import offer_reachability
from akshi_mesh.config.time_text import from_now_ms
from akshi_mesh.errors import UsageError
from akshi_mesh.features.devices import operations
from akshi_mesh.features.devices.operations import GroupDeviceInfo, GroupIdentity
from akshi_mesh.features.invite import operations as invite_operations
from akshi_mesh.features.trust import operations as trust_operations
from akshi_mesh.presentation import human
from akshi_mesh.process.machine_clock import wall_ms
from identity.device_records import DeviceRole, DeviceRoster, GroupDevice, SignedStatement
from identity.keys import Did, SigningKey
from identity.recovery_code import SECRET_BYTES, format_recovery_code, recovery_key
from identity.trust import is_petname
from sandbox.formats.hints import RunOn

OwnName = Annotated[
    str | None, Option(metavar="NAME", help="This device's name in a new group; default: hostname.")
]
Addresses = Annotated[
    list[str] | None,
    Option(metavar="HOST:PORT", help="This device's address, if not --listen; repeatable."),
]
Yes = Annotated[bool, Option("--yes", help="Agree to the relay without a prompt.")]
Reachable = Annotated[bool, Option(help="Accept connections from other machines, without asking.")]
Replace = Annotated[
    bool, Option(help="First remove the device that has this name. Needs the recovery code.")
]


def register(app: CommandGroup) -> None:
    command(app, "add")(add)
    command(app, "list")(list_)
    command(app, "remove")(removal_commands.remove)
    command(app, "rename")(removal_commands.rename)
    command(app, "review")(removal_commands.review)
    for operation in (operations.accept, operations.leave):
        operation_command(app, operation, lambda done: output.print_lines(done["note"]))
    command(app, "relay")(relay)
    app.group_options("add", {"Options": "--reachable --anywhere --replace --yes"})


def add(
    session: Session,
    name: Annotated[str, Argument("NAME", help="Name for the new device.")],
    *,
    host_only: Annotated[bool, Option(help="Your devices can use it, but not vice versa.")] = False,
    paired: Annotated[
        bool, Option(help="Add the existing peer NAME, without inviting it.")
    ] = False,
    own_name: OwnName = None,
    address: Addresses = None,
    expires: Annotated[str, Option(metavar="TIME", help="When the invitation expires.")] = "1h",
    anywhere: Annotated[bool, Option(help="Be reachable via an iroh relay. Asks first.")] = False,
    relay: Annotated[
        str | None, Option(metavar="URL", help="Like --anywhere, with your own relay: iroh://HOST.")
    ] = None,
    yes: Yes = False,
    reachable: Reachable = False,
    replace: Replace = False,
    retired: removal_commands.Retired = False,
) -> None:
    """Invite another device of your own.

    Once it has joined, it and all your other devices can use each other's agents and models, and
    approve requests. The first use creates your device group and shows its recovery code.

    Example: akshi-node devices add laptop
    """
    until_ms = None if paired else from_now_ms(expires)
    if retired and not replace:
        raise UsageError("--retired only applies to --replace; pass both, or neither")
    if replace and paired:
        raise UsageError("--replace invites a new node, so it cannot be combined with --paired")
    if replace:
        removal_commands.remove_for_replacement(session, name, retired=retired)
    identity = session.call(operations.check_add, name, paired=paired)
    founder = _founder(identity, own_name, other=name)
    if anywhere or relay:
        use_relay(session, relay, yes=yes)
    offer_reachability(
        session, is_agreed=reachable, offers_relay=founder is not None, is_scripted=yes
    )
    addresses = tuple(address or ())
    _admit(
        session,
        name,
        identity,
        founder,
        addresses=addresses,
        until_ms=until_ms,
        host_only=host_only,
    )


def _admit(
    session: Session,
    name: str,
    identity: GroupIdentity,
    founder: GroupDevice | None,
    *,
    addresses: tuple[str, ...],
    until_ms: int | None,
    host_only: bool,
) -> None:
    """Let `name` join: with an invitation that expires at `until_ms`, or else as a paired peer."""
    from akshi_mesh.commands.backups.automatic import recovery_key_of_copies

    key = recovery_key_of_copies(session) if founder else None
    code = ""
    if key is None:  # only used with a founder
        code = format_recovery_code(secrets.token_bytes(SECRET_BYTES))
        key = recovery_key(code)
    made = None
    if until_ms is not None:  # first, so that no group is created if this node cannot be reached
        made = session.call(
            invite_operations.make,
            name=name,
            addresses=addresses,
            until_ms=until_ms,
            group=identity.group or str(key.did),
        )
    if founder:
        _create_group(session, founder, key, code)
    done = session.call(
        operations.add,
        name,
        invitation_id=made.id if made else None,
        host_only=host_only,
        addresses=addresses,
    )
    if not session.as_json:
        from akshi_mesh.commands.backups.automatic import note_copies

        note_copies(session)
    if made:
        from akshi_mesh.commands.invite.commands import print_device_invitation

        print_device_invitation(session, made)
        return
    session.answer(done, text=done["note"])
    if host_only:
        _note_kept_permissions(session, name)
    output.hint(f"{RunOn.OTHER_MACHINE} akshi-node devices accept {identity.did}")


def _note_kept_permissions(session: Session, name: str) -> None:
    """Say what a paired peer may still do here once it is a host-only device."""
    entry = session.call(trust_operations.show, name)
    if kept := [right for right in entry.allow if right not in ("a2a:*", "inference:*")]:
        output.note(f"{name} keeps its earlier permissions on this device: {', '.join(kept)}")
        output.hint(f"to remove one: akshi-node trust remove {name} --right {shlex.quote(kept[0])}")


def _founder(identity: GroupIdentity, name: str | None, *, other: str) -> GroupDevice | None:
    """Describe this device as the first member of a new device group.

    Return None if this device is already in a group. `other` is the name of the device being added,
    which must differ from this device's `name`.
    """
    if identity.group:
        if name:
            output.note("--own-name has no effect, since this device is already in a group")
        return None
    if name is None:
        hostname = socket.gethostname().partition(".")[0]
        name = hostname if is_petname(hostname) else "first"
    if name == other:
        hint = "give the name of the new device, or rename this one with --own-name"
        raise UsageError(f"cannot add {name}: this device is itself named {name}", hint=hint)
    me = Did.parse(identity.did).public_key
    return GroupDevice(me, name, DeviceRole.FULL, me, wall_ms())


def _create_group(session: Session, founder: GroupDevice, key: SigningKey, code: str) -> None:
    """Found the group. `code` is empty if the owner already has the recovery code of `key`."""
    roster = SignedStatement.sign(DeviceRoster((founder,)), key.public_key, key)
    session.call(operations.create, str(key.did), roster.encode())
    # Standard output is for the invitation, which often ends up in a file or on another device.
    output.note(f"created your device group, in which this device is named {founder.name}")
    if code:
        output.note(f"recovery code: {code}")
        output.note(
            "write it on paper now: it is shown only once, and you need it to remove a device"
        )


def list_(session: Session) -> None:
    """List your devices, with their state and agents.

    Example: akshi-node devices list
    """
    devices = session.call(operations.list_)
    session.rows(devices, _row, empty="no device group; create one: akshi-node devices add NAME")
    for device in devices:
        if device.note and not session.as_json:
            output.note(f"{device.name}: {device.note}")
    if devices and not session.as_json:
        for route in session.call(operations.routes):
            output.note(f"{route.why}; {route.remedy}")


def _row(device: GroupDeviceInfo) -> Sequence[str]:
    state: str = "this device" if device.state == "here" else device.state
    if device.state == "offline" and device.seen_ms:
        state = f"last seen {human.when(device.seen_ms)}"
    return device.name, device.role, device.release or "-", state, ",".join(device.agents) or "-"


def relay(
    session: Session,
    url: Annotated[
        str | None, Argument("URL", help="The relay; default: the nearest public one.")
    ] = None,
    *,
    yes: Yes = False,
) -> None:
    """Use an iroh relay to reach your devices on other networks. Asks first.

    Example: akshi-node devices relay iroh://relay.example.net
    """
    used = use_relay(session, url, yes=yes)
    session.answer({"relay": url or used}, text=())
