"""Open a sealed copy with the recovery code, and bring its device back.

Spec: docs/spec/copies.md §6.
"""

import shlex
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import chain

import click

from akshi_mesh.api.errors import Damaged
from akshi_mesh.cli import output
from akshi_mesh.cli.background_node import start_node
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.backups import installing
from akshi_mesh.commands.backups.choosing import ChosenCopy
from akshi_mesh.commands.backups.free_ports import LOOPBACK, choose_free_ports
from akshi_mesh.commands.backups.installing import RestoreOptions
from akshi_mesh.commands.backups.lost_tasks import confirm_pause
from akshi_mesh.commands.backups.opening import ask_for_code, open_copy
from akshi_mesh.commands.backups.report import (
    fail_for_loss,
    fail_if_damaged,
    loss_of_agents,
    note_gaps,
    point_to_good_copy,
    report_restore,
)
from akshi_mesh.commands.backups.unsealing import open_files
from akshi_mesh.commands.confirming import review_hold
from akshi_mesh.config.model import parse_listen
from akshi_mesh.context.stopped_node import call_offline
from akshi_mesh.errors import OperatorError, Refused, Unreachable, UsageError
from akshi_mesh.features.backups.generations.files import begin_generation, known_generations
from akshi_mesh.features.backups.inventory import Inventory
from akshi_mesh.features.channels import operations as channel_operations
from akshi_mesh.features.devices.handover import hand_over
from akshi_mesh.features.devices.hooks import stored_group
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.trust import operations as trust_operations
from akshi_mesh.presentation import diagnostics
from akshi_mesh.process.home import Home, did_of
from akshi_mesh.transport.address import Address
from identity.errors import AkshiError
from identity.keys import Did
from sync.errors import DatabaseDamaged


def restore_device(
    session: Session,
    copy: ChosenCopy,
    options: RestoreOptions,
    *,
    is_second_home: bool,
    yes: bool,
) -> None:
    """Restore `copy` into the session's home, or into a second home beside it.

    Raises:
        Refused: The home is in use, or the device is still running, was removed or was stolen.
        UsageError: The copy is invalid, or there is neither a terminal nor `yes`.
        CommandFailed: The copy was unpacked, but is damaged or lacks a database.
        Unreachable: The node was restored, but did not start.
    """
    home = _second_home(session.home, copy.device) if is_second_home else session.home
    installing.refuse_node(home)
    _refuse_live_or_removed(session, copy)
    copy.print_age()
    if not yes:
        _refuse_stolen(copy)
    recovery = ask_for_code(copy)
    with installing.staging(home) as staged:
        name = open_copy(copy, recovery, staged)
        output.note(f"it is a copy of {name}, {Did(copy.device)}")
        if not yes and Inventory.of(staged).missing:
            note_gaps(Inventory.of(staged), ())
            point_to_good_copy(session, copy, recovery)
            click.confirm("Restore the incomplete copy?", default=True, abort=True, err=True)
        if not options.keeps_chats and not yes:
            with suppress(DatabaseDamaged, Damaged):  # `install` reports it, and unpairs the chats
                options = replace(options, keeps_chats=_still_has_phone(session, staged))
        open_files(copy.path, recovery, staged, writes=True)
        # A new generation record makes the old machine stop if it ever comes back.
        known = (known_generations(local, copy.device) for local in copy.local_homes)
        begin_generation(staged, copy.device, recovery, chain.from_iterable(known))
        for removed in hand_over(staged, copy.local_homes):
            output.note(f"{removed} is no longer one of your devices, whatever you answer below")
        neighbors = _listening_nodes(session, copy.local_homes)
        ports = [address.port for address in neighbors.values()]
        port_notes = choose_free_ports(staged.config_path, ports)
        confirm = partial(_confirm_paths, yes=yes)
        options = replace(options, in_place=True, device=name, confirm=confirm)
        was_held = staged.hold_path.exists()
        result = installing.install(session.home_hooks, home, staged, options)
    restored = replace(session, home=home, config_path=None)
    if is_second_home:
        diagnostics.remember_node(home=home.path, config=None)
    _introduce(restored, neighbors)
    report_restore(restored, replace(result, notes=(*port_notes, *result.notes)))
    _note_old_machine(home)
    review_hold(restored, keeps_access=options.keeps_access, was_held=was_held, may_ask=not yes)
    loss = loss_of_agents(restored, result)
    if result.damage or result.missing or loss:
        point_to_good_copy(session, copy, recovery)
    fail_if_damaged(result)
    if not yes:
        confirm_pause(home)
    fail_for_loss(result, loss)
    _offer_start(restored, yes=yes)


def _offer_start(restored: Session, *, yes: bool) -> None:
    if yes or not click.confirm("Start it now?", default=True, err=True):
        output.hint("akshi-node run --detach")
    elif start_node(restored, listen=None, is_quiet=True):
        from akshi_mesh.commands.service.offer import offer_boot

        offer_boot(restored)
    else:
        raise Unreachable("restored the node, but could not start it", hint="akshi-node doctor")


def _second_home(first: Home, device: bytes) -> Home:
    name = stored_group(first).names.get(device, "restored")
    return replace(first, path=first.path.with_name(f"{first.path.name}-{name}"))


def _data_only_hint(copy: ChosenCopy) -> str:
    # Name the device's folder if there is one, so that the owner can choose an earlier copy.
    path = shlex.quote(str(copy.path.parent if copy.is_in_device_folder else copy.path))
    return f"recover its facts, reminders and notes: akshi-node restore {path} --data-only"


def _refuse_live_or_removed(session: Session, copy: ChosenCopy) -> None:
    for local in copy.local_homes:
        group = stored_group(local)
        name = group.name_of(copy.device)
        if copy.device in group.removed:
            why = f"{name} was removed from your devices, so its key must never run again"
            raise Refused(why, hint=_data_only_hint(copy))
        peers = []
        if local.is_held():
            with suppress(OperatorError):  # a node that does not respond reports no links
                peers = replace(session, home=local).call(node_operations.status)["peers"]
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
    if session.assistant is None:
        return False
    read_config = replace(session, home=staged, config_path=None).last_config
    channels = call_offline(session.home_hooks, staged, read_config, channel_operations.list_, {})
    is_paired = any(channel.owner for channel in channels)
    question = "Do you still have the phone that it chats with?"
    return is_paired and click.confirm(question, default=None, err=True)


def _confirm_paths(lines: Sequence[str], *, yes: bool) -> None:
    for line in lines:
        output.note(line)
    if lines and not yes:
        click.confirm("Restore the folders there?", default=True, abort=True, err=True)


def _listening_nodes(session: Session, homes: Sequence[Home]) -> dict[Did, Address]:
    """Return where the nodes on this machine listen, even if they are stopped now."""
    addresses = {}
    for home in homes:
        neighbor = replace(session, home=home, config_path=None)
        with suppress(OperatorError, AkshiError):  # a broken neighbor must not block the restore
            if home.is_held():
                address = parse_listen(neighbor.call(node_operations.status)["listen"] or "off")
            else:
                address = neighbor.last_config().mesh.bind
            if address is not None:
                addresses[did_of(home)] = address
    return addresses


def _introduce(restored: Session, neighbors: Mapping[Did, Address]) -> None:
    """Tell the restored node where the owner's other nodes on this machine listen.

    Those nodes still dial the lost machine's address, so the restored node has to dial them.
    """
    with suppress(OperatorError, AkshiError):  # `report_restore` reports a bad configuration
        trusted = restored.call(trust_operations.list_)
        known = {peer.did for peer in trusted if peer.state == "trusted"}
        for did, address in neighbors.items():
            if str(did) in known:
                is_wildcard = address.host in ("", "0.0.0.0", "::")  # noqa: S104
                reachable = Address(LOOPBACK, address.port) if is_wildcard else address
                restored.call(trust_operations.add, str(did), address=str(reachable))


def _note_old_machine(home: Home) -> None:
    if len(stored_group(home).members) > 1:
        output.note(
            "if the old machine returns, it stands down when it meets a device that this node has "
            "reached; nothing else can stop it"
        )
    else:
        output.note("never run the old machine's node again: no other device can stop it")
