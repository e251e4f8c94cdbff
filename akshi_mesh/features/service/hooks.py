"""Hooks that add the systemd unit's state to `doctor`, and offer the unit during setup."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.cli.session import Session
    from akshi_mesh.config.model import Config
    from akshi_mesh.process.home import Home


def offer_boot(session: Session) -> None:
    from akshi_mesh.features.service import offer

    offer.offer_boot(session)


def findings(home: Home, config: Config | None) -> list[Finding]:
    from akshi_mesh.features.service import commands

    return commands.findings(home, config)
