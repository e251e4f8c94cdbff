"""The commands that need the recovery code. It exists only in this process, never in the node."""

import sys
from collections.abc import Sequence
from dataclasses import asdict
from typing import Annotated, Final

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.recovery import read_recovery_key
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.devices import operations
from akshi_mesh.features.devices.operations import DeviceReview, GroupDeviceInfo, RemovalPlan
from akshi_mesh.presentation import diagnostics, human
from identity.device_records import DeviceRename, DeviceRetirement, DeviceRoster, SignedStatement
from identity.keys import Did
from sandbox.formats.hints import RunOn, run_on

AFTER_REMOVAL: Final = (
    "API keys and broker credentials that it stored: replace them at their providers",
    "its paired browsers: akshi-node dashboard remove NAME",
    "its client tokens: akshi-node client remove NAME",
    "the notification topic: akshi-node notify set --ntfy URL",
    "open invitations for other people: akshi-node invite list",
    "its fleet membership, and other people's trust in it",
)
Retired = Annotated[bool, Option(help="The device was not lost or stolen: drop no other device.")]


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
    retired: Retired = False,
) -> None:
    """Permanently remove a device from all your devices.

    Asks whether the device was lost, and for the recovery code, which can also come from standard
    input. Devices that a lost one added are dropped too, unless you keep them.

    Example: akshi-node devices remove laptop
    """
    plan, retired = _agree(session, names, keep=keep or (), yes=yes, retired=retired)
    unconfirmed = _apply(session, plan, retired=retired)
    result = {"removed": plan.removed, "dropped": plan.dropped, "unconfirmed": unconfirmed}
    session.answer(
        {label: list(map(asdict, devices)) for label, devices in result.items()},
        text=[f"{label}: {device.name}" for label, devices in result.items() for device in devices],
    )
    _print_next_steps(session, plan, unconfirmed, retired=retired)


def remove_for_replacement(session: Session, name: str, *, retired: bool) -> None:
    """Remove the device `name` for `devices add --replace`, leaving standard output unused."""
    plan, retired = _agree(session, [name], keep=(), yes=False, retired=retired, is_replacing=True)
    unconfirmed = _apply(session, plan, retired=retired)
    output.note(f"removed the old {name}")
    _print_next_steps(session, plan, unconfirmed, retired=retired)


def _agree(
    session: Session,
    names: Sequence[str],
    *,
    keep: Sequence[str],
    yes: bool,
    retired: bool,
    is_replacing: bool = False,
) -> tuple[RemovalPlan, bool]:
    """Show the removal, and ask what is still open. Return the plan, and whether it retires."""
    plan = session.call(operations.plan_removal, names, keep=keep)
    if not (retired or yes or keep) and sys.stdin.isatty():
        question = f"Was {' or '.join(names)} lost or stolen?"
        retired = not click.confirm(question, default=True, err=True)
    if retired:
        plan = session.call(operations.plan_removal, names, keep=keep, retired=True)
        for device in plan.removed:
            from akshi_mesh.commands.backups.listing import note_held_copy

            note_held_copy(session, device.did)
    _print_plan(plan)
    if plan.dropped and not yes:
        why = "a thief could have added the devices marked 'drop'"
        if not sys.stdin.isatty():
            hint = "add --keep NAME for your own, and --yes to drop the rest"
            if is_replacing:
                hint = f"first run: akshi-node devices remove {names[0]}"
            raise UsageError(why, hint=f"if it was not lost, add --retired; otherwise, {hint}")
        output.note(why)
        typed = click.prompt("Names of those to keep, if any", "", show_default=False, err=True)
        if more := typed.replace(",", " ").split():
            plan = session.call(operations.plan_removal, names, keep=[*keep, *more])
            _print_plan(plan)
    return plan, retired


def _apply(session: Session, plan: RemovalPlan, *, retired: bool) -> list[GroupDeviceInfo]:
    key = read_recovery_key(plan.group)
    roster = SignedStatement.sign(DeviceRoster.decode(plan.roster), key.public_key, key)
    retiring = plan.removed if retired else ()
    statements = [DeviceRetirement(Did.parse(device.did).public_key) for device in retiring]
    signed = [SignedStatement.sign(each, key.public_key, key).encode() for each in statements]
    return session.call(operations.remove, roster.encode(), retirements=signed)


def _print_plan(plan: RemovalPlan) -> None:
    for verb, devices in (("keep", plan.staying), ("remove", plan.removed), ("drop", plan.dropped)):
        for device in devices:
            facts = [device.role, f"DID ending in {device.did[-10:]}"]
            if device.added_by:
                facts.append(f"added by {device.added_by}")
            if device.since_ms:
                facts.append(f"known since {human.when(device.since_ms)}")
            output.note(f"{verb:6} {device.name} ({', '.join(facts)})")


def _print_next_steps(
    session: Session, plan: RemovalPlan, unconfirmed: Sequence[GroupDeviceInfo], *, retired: bool
) -> None:
    for device in unconfirmed:
        if device.state != "pending":
            output.note(f"{device.name} applies the removal when it reaches an up-to-date device")
            continue
        for removed in plan.removed:
            output.note(
                f"{device.name} is not in the group; {RunOn.OTHER_MACHINE} akshi-node trust remove "
                f"{removed.did}"
            )
    if retired:
        return
    if plan.dropped:
        output.note("a dropped device leaves the group as soon as it reaches one of the others")
    for device in (*plan.removed, *plan.dropped):
        from akshi_mesh.commands.journal.review_commands import note_entries_of

        note_entries_of(session, device.did)
        try:
            reviews = session.call(operations.review, device.did)
        except OperatorError as failure:  # the removal itself has succeeded
            output.note(f"could not list what {device.name} changed: {failure}")
            continue
        for line in _review_lines(device.name, device.did, reviews):
            output.note(line)
    output.note("a thief may still have other access, so also revoke these on each device:")
    for step in AFTER_REMOVAL:
        output.note(f"  {step}")


def review(
    session: Session,
    name: Annotated[str, Argument("NAME", help="The name or DID of a removed or blocked device.")],
) -> None:
    """List what a removed device changed, and how to undo it.

    Example: akshi-node devices review laptop
    """
    reviews = session.call(operations.review, name)
    if session.as_json:
        output.print_json_lines(reviews)
    else:
        output.print_lines(*map(diagnostics.with_home_options, _review_lines(name, name, reviews)))


def _review_lines(name: str, who: str, reviews: Sequence[DeviceReview]) -> list[str]:
    """Describe what the device `name` changed. `who` identifies it in a command."""
    lines = []
    again = f"akshi-node devices review {who}"
    for found in reviews:
        is_here = found.device == "self"
        place = "this device" if is_here else found.device
        prefix = "" if is_here else f"{run_on(found.device)} "
        if found.error:
            lines.append(
                f"could not ask {place} what {name} changed: {found.error}; later: {again}"
            )
        elif not (found.changes or found.omitted):
            lines.append(f"on {place}, no changes by {name} were found")
        for change in found.changes:
            lines.append(f"on {place}, {name} {change.what}")
            lines.append(f"  to undo it: {prefix}{change.undo}")
        if found.omitted:
            lines.append(f"{found.omitted} more changes are not shown; {prefix}{again}")
    return lines


def rename(
    session: Session,
    name: Annotated[str, Argument("NAME", help="The name or DID of the device.")],
    new_name: Annotated[str, Argument("NEW_NAME", help="Its new name.")],
) -> None:
    """Rename a device on all your devices.

    Prompts for the recovery code, or reads it from standard input. The old name keeps working.

    Example: akshi-node devices rename laptop thinkpad
    """
    plan = session.call(operations.plan_rename, name, new_name)
    key = read_recovery_key(plan.group)
    record = SignedStatement.sign(DeviceRename.decode(plan.record), key.public_key, key)
    done = session.call(operations.rename, record.encode())
    session.answer(done, text=done["note"])
