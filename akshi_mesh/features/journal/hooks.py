"""Let a command try the model for [embeddings] before it writes that section."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

    from akshi_mesh.context.providers.agents import Encoder


def load_encoder(directory: Path) -> Encoder:
    from akshi_mesh.features.journal.embeddings import OnnxEmbedder

    return OnnxEmbedder(directory)
