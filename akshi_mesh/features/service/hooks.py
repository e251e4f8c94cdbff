"""A hook that adds the systemd unit's state to `doctor`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.context.hooks import HomeHooks
    from akshi_mesh.process.home import Home


def fill(hooks: HomeHooks) -> None:
    hooks.service_findings.fill(_findings)


def _findings(home: Home) -> list[Finding]:
    from akshi_mesh.features.service.commands import findings

    return findings(home)
