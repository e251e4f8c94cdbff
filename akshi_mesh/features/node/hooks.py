"""A hook that lets other features' commands restart the node."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.cli.hooks import CommandHooks
    from akshi_mesh.cli.session import Session


def fill_commands(hooks: CommandHooks) -> None:
    hooks.restart_node.fill(_restart)


def _restart(session: Session) -> None:
    from akshi_mesh.features.node.commands import restart

    restart(session)
