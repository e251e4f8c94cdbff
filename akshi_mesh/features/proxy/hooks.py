"""Let a command that makes requests for a stopped node use its proxy."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.config.model import Config
    from akshi_mesh.context.home_hooks import HomeHooks
    from sandbox.ports import SecretsPort


def fill(hooks: HomeHooks) -> None:
    hooks.use_proxy.fill(_use_proxy)
    hooks.unused_proxy.fill(_unused_proxy)


def _unused_proxy(config: Config) -> str | None:
    from akshi_mesh.features.proxy.environment import unused_proxy

    return unused_proxy(config)


def _use_proxy(config: Config, secrets: SecretsPort) -> None:
    from akshi_mesh.features.proxy.service import use_config

    use_config(secrets, config)
