"""Open a sealed copy with the recovery code, and bring its device back.

Spec: docs/spec/copies.md §6.
"""

import shlex
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import chain

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.background_node import start_node
from akshi_mesh.cli.recovery import read_recovery_key
from akshi_mesh.cli.session import Session
from akshi_mesh.context.hooks import home_hooks
from akshi_mesh.errors import OperatorError, Refused, Unreachable, UsageError
from akshi_mesh.features.backups import installing, sealed
from akshi_mesh.features.backups.choosing import ChosenCopy
from akshi_mesh.features.backups.free_ports import choose_free_ports
from akshi_mesh.features.backups.generations.files import begin_generation, known_generations
from akshi_mesh.features.backups.installing import RestoreOptions
from akshi_mesh.features.backups.report import report_restore
from akshi_mesh.features.backups.settings import CopySettings
from akshi_mesh.features.channels import operations as channel_operations
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.process.home import Home, did_of
from identity.errors import IdentityError
from identity.keys import Did, SigningKey


def ask_for_code(copy: ChosenCopy) -> SigningKey:
    return read_recovery_key(str(Did(copy.parts[0].recovery)))


def open_copy(copy: ChosenCopy, recovery: SigningKey, staged: Home) -> str:
    """Unpack `copy` into `staged`, check that it is the owner's, and return its device's name."""
    with output.progress("opening the copy"):
        for part in copy.parts:
            sealed.unpack_part(part, recovery, staged.path)
    try:
        settings = CopySettings.load(staged)
        inner_key = did_of(staged).public_key
    except (IdentityError, OSError):
        raise sealed.InvalidCopy(copy.path, "its key or its permit is unreadable") from None
    permit = settings and settings.permit
    if not permit or (permit.recovery, permit.device) != (recovery.public_key, copy.device):
        raise sealed.InvalidCopy(copy.path, "your recovery code has not permitted its signer")
    if inner_key != copy.device:
        raise sealed.InvalidCopy(copy.path, "the key in it is not the key that signed it")
    output.note(f"it is a copy of {permit.name}, {Did(copy.device)}")
    return permit.name


def restore_device(
    session: Session, copy: ChosenCopy, *, is_second_home: bool, yes: bool, keeps_chats: bool
) -> None:
    """Restore `copy` into the session's home, or into a second home beside it."""
    home = _second_home(session.home, copy.device) if is_second_home else session.home
    installing.refuse_node(home)
    _refuse_live_or_removed(session, copy)
    copy.note_time()
    if not yes:
        _refuse_stolen(copy)
    recovery = ask_for_code(copy)
    with installing.staging(home) as staged:
        name = open_copy(copy, recovery, staged)
        keeps_chats = keeps_chats or (not yes and _still_has_phone(session, staged))
        known = (known_generations(witness, copy.device) for witness in copy.witnesses)
        begin_generation(staged, copy.device, recovery, chain.from_iterable(known))
        notes = choose_free_ports(staged.config_path, _ports_of(session, copy.witnesses))
        shown: list[str] = []
        confirm = partial(_confirm_paths, shown, yes=yes)
        options = RestoreOptions(
            keeps_chats=keeps_chats, in_place=True, device=name, confirm=confirm
        )
        made = installing.install(home, staged, options)
    restored = replace(session, home=home, config_path=None)
    if is_second_home:
        output.remember_node(home=home.path, config=None)
    notes += (note for note in made.notes if note not in shown)
    report_restore(restored, replace(made, notes=tuple(notes)))
    _note_old_machine(home)
    if yes or not click.confirm("Start it now?", default=True, err=True):
        output.hint("akshi-node run --detach")
    elif not start_node(restored, listen=None, is_quiet=True):
        raise Unreachable("restored the node, but could not start it", hint="akshi-node doctor")
    output.hint("to start it at boot: akshi-node service install")


def _second_home(first: Home, device: bytes) -> Home:
    name = home_hooks().stored_group(first).names.get(device, "restored")
    return replace(first, path=first.path.with_name(f"{first.path.name}-{name}"))


def _data_only_hint(copy: ChosenCopy) -> str:
    folder = copy.path.parent if (copy.path.parent / "incoming").is_dir() else copy.path
    path = shlex.quote(str(folder))
    return f"recover its facts, reminders and notes: akshi-node restore {path} --data-only"


def _refuse_live_or_removed(session: Session, copy: ChosenCopy) -> None:
    for witness in copy.witnesses:
        group = home_hooks().stored_group(witness)
        name = group.name_of(copy.device)
        if copy.device in group.removed:
            why = f"{name} was removed from your devices, so its key must never run again"
            raise Refused(why, hint=_data_only_hint(copy))
        peers = []
        if witness.is_held():
            with suppress(OperatorError):
                peers = replace(session, home=witness).call(node_operations.status)["peers"]
        did = str(Did(copy.device))
        if any(peer["did"] == did and peer["state"] == "linked" for peer in peers):
            hint = "stop it first; if it has just failed, try again in a minute"
            raise Refused(f"{name} is still running, and linked to this device", hint=hint)


def _refuse_stolen(copy: ChosenCopy) -> None:
    if not sys.stdin.isatty():
        raise UsageError(
            "a restore brings the device's key back, so it must not have been stolen",
            hint="if it was not, add --yes; if it was, use --data-only",
        )
    question = "Was the device stolen, or could someone else have it?"
    if click.confirm(question, default=None, err=True):
        raise Refused(
            "a stolen device's key must never run again",
            hint=f"remove it with `akshi-node devices remove NAME`, then {_data_only_hint(copy)}",
        )


def _still_has_phone(session: Session, staged: Home) -> bool:
    """Ask whether the copy's chats stay paired, if it has any."""
    channels = replace(session, home=staged, config_path=None).call(channel_operations.list_)
    owners = ", ".join(sorted({channel.owner for channel in channels if channel.owner}))
    question = "Do you still have the phone that it chats with?"
    return bool(owners) and click.confirm(question, default=None, err=True)


def _confirm_paths(shown: list[str], lines: Sequence[str], *, yes: bool) -> None:
    shown += lines
    for line in lines:
        output.note(line)
    if lines and not yes:
        click.confirm("Restore the folders there?", default=True, abort=True, err=True)


def _ports_of(session: Session, homes: Sequence[Home]) -> list[int]:
    """Return the ports that the nodes on this machine need, even if they are stopped now."""
    ports = []
    for home in homes:
        with suppress(OperatorError):
            if address := replace(session, home=home, config_path=None).last_config().mesh.listen:
                ports.append(address.port)
    return ports


def _note_old_machine(home: Home) -> None:
    if len(home_hooks().stored_group(home).members) > 1:
        output.note(
            "if the old machine returns, it stands down when it meets a device on release 0.8 or "
            "later that this node has reached; nothing else can stop it"
        )
    else:
        output.note("never run the old machine's node again: no other device can stop it")
