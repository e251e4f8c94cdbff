"""Let a command that makes requests for a stopped node use its proxy."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.config.model import Config
    from sandbox.ports import SecretsPort


def use(config: Config, secrets: SecretsPort) -> None:
    from akshi_mesh.features.proxy.service import use_config

    use_config(secrets, config)
