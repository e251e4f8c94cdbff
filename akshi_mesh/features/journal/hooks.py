"""Let other features' commands try a model for [embeddings], and undo a lost node's entries."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

    from akshi_mesh.cli.session import Session
    from akshi_mesh.context.home_hooks import HomeHooks
    from akshi_mesh.context.providers.agents import Encoder
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_restore.append(_note_restore)


def load_encoder(directory: Path) -> Encoder:
    from akshi_mesh.features.journal.embeddings import OnnxEmbedder

    return OnnxEmbedder(directory)


def note_entries_of(session: Session, did: str) -> None:
    from akshi_mesh.features.journal import review_commands

    review_commands.note_entries_of(session, did)


def remove_writer(session: Session, who: str, undo_after: str, *, yes: bool) -> None:
    from akshi_mesh.features.journal import removal_command

    removal_command.remove_writer(session, who, undo_after, yes=yes)


def _note_restore(database: Database) -> None:
    from akshi_mesh.process.machine_clock import wall_ms
    from sync.journal.tables.arrival_marks import note_restore

    note_restore(database, wall_ms())
