"""Invalidate invitations after a removal or a restore, and share prompts with `devices`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.cli.session import Session
    from akshi_mesh.context.home_hooks import HomeHooks
    from akshi_mesh.features.invite.operations import NewInvitation
    from akshi_mesh.process.disk_reserve import DiskReserve
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_untrust.append(_forget_peer)
    hooks.on_restore.append(_withdraw_open)


def use_relay(session: Session, url: str | None, *, yes: bool) -> str:
    from akshi_mesh.features.invite import consent

    return consent.use_relay(session, url, yes=yes)


def offer_reachability(
    session: Session, *, is_agreed: bool, offers_relay: bool, is_scripted: bool
) -> None:
    from akshi_mesh.features.invite import reachability

    asks = reachability.may_ask(session, is_scripted=is_scripted)
    reachability.offer_listening(session, is_agreed=is_agreed, asks=asks)
    if asks and offers_relay:
        reachability.offer_relay(session)


def print_invitation(session: Session, made: NewInvitation) -> None:
    from akshi_mesh.features.invite.commands import print_device_invitation

    print_device_invitation(session, made)


def _forget_peer(database: Database, peer: bytes, reserve: DiskReserve) -> None:
    from akshi_mesh.features.invite.service import forget_peer

    forget_peer(database, peer, reserve)


def _withdraw_open(database: Database) -> None:
    from akshi_mesh.features.invite.service import withdraw_open

    withdraw_open(database)
