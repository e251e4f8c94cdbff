"""The `devices` commands. The recovery code exists only in this process, never in the node."""

import secrets
import socket
import sys
from collections.abc import Sequence
from dataclasses import asdict
from typing import Annotated, Final

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.arguments import from_now_ms
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.cli.hooks import command_hooks
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.paste import read_paste
from akshi_mesh.cli.session import Session, command
from akshi_mesh.errors import UsageError
from akshi_mesh.feature import has
from akshi_mesh.features.devices import operations
from akshi_mesh.features.devices.operations import GroupDeviceInfo, GroupIdentity, RemovalPlan
from akshi_mesh.process.machine_clock import wall_ms
from identity.device_records import DeviceRole, DeviceRoster, GroupDevice, SignedStatement
from identity.keys import Did
from identity.recovery_code import SECRET_BYTES, format_recovery_code, recovery_key
from identity.trust import is_petname
from sandbox.formats.hints import RunOn

if has("invite", "operations"):
    from akshi_mesh.features.invite import operations as invite_operations

CODE_CHARS_MAX: Final = 256  # far longer than a code, however it is spaced
AFTER_REMOVAL: Final = (
    "API keys and broker credentials that it stored: replace them at their providers",
    "its paired browsers: akshi-node dashboard remove NAME",
    "its client tokens: akshi-node client remove NAME",
    "the notification topic: akshi-node notify set --ntfy URL",
    "open invitations for other people: akshi-node invite list",
    "agents that it deployed: akshi-node deploy received",
    "'always allow' rules that it approved, its fleet membership, and other people's trust in it",
)
OwnName = Annotated[
    str | None, Option(metavar="NAME", help="This device's name in a new group; default: hostname.")
]
Addresses = Annotated[
    list[str] | None,
    Option(metavar="HOST:PORT", help="This device's address, if not --listen; repeatable."),
]
Yes = Annotated[bool, Option("--yes", help="Agree to the relay without a prompt.")]


def register(app: click.Group) -> None:
    command(app, "add")(add)
    command(app, "list")(list_)
    command(app, "remove")(remove)
    for operation in (operations.accept, operations.leave):
        operation_command(app, operation, lambda done: output.print_lines(done["note"]))
    if has("invite", "operations"):
        command(app, "relay")(relay)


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
) -> None:
    """Invite another device of your own.

    Once it has joined, it and all your other devices can use each other's agents and models, and
    approve requests. The first use creates your device group and shows its recovery code.

    Example: akshi-node devices add laptop
    """
    if not has("invite", "operations") and (anywhere or relay or not paired):
        raise UsageError("the invite feature is not installed", hint="use only --paired")
    identity = session.call(operations.check_add, name, paired=paired)
    founder = _founder(identity, own_name, other=name)
    code = format_recovery_code(secrets.token_bytes(SECRET_BYTES))  # only used with a founder
    if anywhere or relay:
        command_hooks().use_relay(session, relay, yes)
    addresses = tuple(address or ())
    made = None
    if not paired:  # first, so that no group is created if this node cannot be reached
        made = session.call(
            invite_operations.make,
            name=name,
            addresses=addresses,
            until_ms=from_now_ms(expires),
            group=identity.group or str(recovery_key(code).did),
        )
    if founder:
        _create_group(session, founder, code)
    done = session.call(
        operations.add,
        name,
        invitation_id=made.id if made else None,
        host_only=host_only,
        addresses=addresses,
    )
    if made:
        command_hooks().print_invitation(session, made)
    else:
        session.answer(done, text=done["note"])
        output.hint(f"{RunOn.OTHER_MACHINE} akshi-node devices accept {identity.did}")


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


def _create_group(session: Session, founder: GroupDevice, code: str) -> None:
    key = recovery_key(code)
    roster = SignedStatement.sign(DeviceRoster((founder,)), key.public_key, key)
    session.call(operations.create, str(key.did), roster.encode())
    # Standard output is for the invitation, which often ends up in a file or on another device.
    output.note(f"created your device group, in which this device is named {founder.name}")
    output.note(f"recovery code: {code}")
    output.note("write it on paper now: it is shown only once, and you need it to remove a device")


def list_(session: Session) -> None:
    """List your devices, with their state and agents.

    Example: akshi-node devices list
    """
    devices = session.call(operations.list_)
    session.rows(devices, _row, empty="no device group; create one: akshi-node devices add NAME")
    for device in devices:
        if device.note and not session.as_json:
            output.note(f"{device.name}: {device.note}")


def _row(device: GroupDeviceInfo) -> Sequence[str]:
    state: str = "this device" if device.state == "here" else device.state
    if device.state == "offline" and device.seen_ms:
        state = f"last seen {output.when(device.seen_ms)}"
    return device.name, device.role, device.release or "-", state, ",".join(device.agents) or "-"


def remove(
    session: Session,
    names: Annotated[list[str], Argument("NAME", help="The names or DIDs of the devices.")],
    *,
    keep: Annotated[
        list[str] | None,
        Option(metavar="NAME", help="Keep this device, which a removed one added; repeatable."),
    ] = None,
    yes: Annotated[
        bool, Option("--yes", help="Drop the other devices that it added without a prompt.")
    ] = False,
) -> None:
    """Permanently remove a device from all your devices.

    Prompts for the recovery code, or reads it from standard input. Devices that the removed one
    added are dropped too, unless you keep them.

    Example: akshi-node devices remove laptop
    """
    plan = session.call(operations.plan_removal, names, keep=keep or ())
    _print_plan(plan)
    if plan.dropped and not yes:
        why = "a thief could have added the devices marked 'drop'"
        if not sys.stdin.isatty():
            raise UsageError(why, hint="add --keep NAME for your own, and --yes to drop the rest")
        output.note(why)
        typed = click.prompt("Names of those to keep, if any", "", show_default=False, err=True)
        if more := typed.replace(",", " ").split():
            plan = session.call(operations.plan_removal, names, keep=[*(keep or ()), *more])
            _print_plan(plan)
    key = recovery_key(_read_code())
    if str(key.did) != plan.group:
        raise UsageError("that recovery code belongs to another group; nothing was changed")
    roster = SignedStatement.sign(DeviceRoster.decode(plan.roster), key.public_key, key)
    unconfirmed = session.call(operations.remove, roster.encode())
    result = {"removed": plan.removed, "dropped": plan.dropped, "unconfirmed": unconfirmed}
    session.answer(
        {label: list(map(asdict, devices)) for label, devices in result.items()},
        text=[f"{label}: {device.name}" for label, devices in result.items() for device in devices],
    )
    _print_next_steps(plan, unconfirmed)


def _print_plan(plan: RemovalPlan) -> None:
    for verb, devices in (("keep", plan.staying), ("remove", plan.removed), ("drop", plan.dropped)):
        for device in devices:
            facts = [device.role, f"DID ending in {device.did[-10:]}"]
            if device.added_by:
                facts.append(f"added by {device.added_by}")
            if device.since_ms:
                facts.append(f"known here since {output.when(device.since_ms)}")
            output.note(f"{verb:6} {device.name} ({', '.join(facts)})")


def _read_code() -> str:
    if sys.stdin.isatty():
        return "".join(read_paste("recovery code: ", is_hidden=True))
    try:
        return sys.stdin.read(CODE_CHARS_MAX)
    except UnicodeDecodeError:
        return ""  # reported as a mistyped code


def _print_next_steps(plan: RemovalPlan, unconfirmed: Sequence[GroupDeviceInfo]) -> None:
    for device in unconfirmed:
        if device.state != "pending":
            output.note(f"{device.name} applies the removal when it reaches an up-to-date device")
            continue
        for removed in plan.removed:
            output.note(
                f"{device.name} is not in the group; {RunOn.OTHER_MACHINE} akshi-node trust remove "
                f"{removed.did}"
            )
    if plan.dropped:
        output.note("a dropped device still trusts the removed one until you add it again")
    output.note("if the device was lost or stolen, also revoke or review, on each device:")
    for step in AFTER_REMOVAL:
        output.note(f"  {step}")


def relay(
    session: Session,
    url: Annotated[str, Argument("URL", help="The relay, as `devices list` shows it.")],
    *,
    yes: Yes = False,
) -> None:
    """Use the iroh relay of another device. Asks first.

    Example: akshi-node devices relay iroh://relay.example.net
    """
    command_hooks().use_relay(session, url, yes)
    session.answer({"relay": url}, text=())
