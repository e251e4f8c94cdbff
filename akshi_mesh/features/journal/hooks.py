"""Let other features' commands try a model for [embeddings], and name a lost node's entries."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

    from akshi_mesh.cli.session import Session
    from akshi_mesh.context.providers.agents import Encoder


def load_encoder(directory: Path) -> Encoder:
    from akshi_mesh.features.journal.embeddings import OnnxEmbedder

    return OnnxEmbedder(directory)


def note_entries_of(session: Session, did: str) -> None:
    from akshi_mesh.features.journal import review_commands

    review_commands.note_entries_of(session, did)
