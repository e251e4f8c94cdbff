"""Hooks that let other features' commands restart the node, and repair its database."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.cli.session import Session
    from akshi_mesh.process.home import Home


def restart(session: Session) -> None:
    from akshi_mesh.features.node import commands

    commands.restart(session)


def repair_database(home: Home) -> list[str]:
    from akshi_mesh.config.edit import ConfigEdit
    from akshi_mesh.features.node.fsck import repair_store
    from akshi_mesh.process.machine_clock import wall_ms
    from identity.envelope import NETWORK

    network = NETWORK
    if home.config_path.exists():  # the rest of the file may not be valid on this machine
        network = ConfigEdit(home.config_path).get(("mesh", "network"), NETWORK)
    report = repair_store(home.database_path, network=network, now_ms=wall_ms())
    return [f"{finding['what']}: {finding['why']}" for finding in report["findings"]]
