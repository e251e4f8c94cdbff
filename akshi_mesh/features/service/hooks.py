"""Hooks that add the systemd unit's state to `doctor`, and offer the unit during setup."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.cli.hooks import CommandHooks
    from akshi_mesh.cli.session import Session
    from akshi_mesh.config.model import Config
    from akshi_mesh.context.home_hooks import HomeHooks
    from akshi_mesh.process.home import Home


def fill(hooks: HomeHooks) -> None:
    hooks.service_findings.fill(_findings)


def fill_commands(hooks: CommandHooks) -> None:
    hooks.offer_boot.fill(_offer_boot)


def _offer_boot(session: Session) -> str:
    from akshi_mesh.features.service.offer import offer_boot

    return offer_boot(session)


def _findings(home: Home, config: Config | None) -> list[Finding]:
    from akshi_mesh.features.service.commands import findings

    return findings(home, config)
