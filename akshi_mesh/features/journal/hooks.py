"""Let a command try the model for [embeddings] before it writes that section."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

    from akshi_mesh.context.home_hooks import HomeHooks
    from akshi_mesh.context.hooks import Encoder


def fill(hooks: HomeHooks) -> None:
    hooks.load_encoder.fill(_load)


def _load(directory: Path) -> Encoder:
    from akshi_mesh.features.journal.embeddings import OnnxEmbedder

    return OnnxEmbedder(directory)
