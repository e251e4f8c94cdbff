"""Give other features access to a stopped node's trust service."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import HomeHooks
    from akshi_mesh.context.stopped_node import StoppedNode
    from akshi_mesh.context.trusted_nodes import TrustedNodes


def fill(hooks: HomeHooks) -> None:
    hooks.trusted_nodes.fill(_trusted_nodes)


def _trusted_nodes(node: StoppedNode) -> TrustedNodes:
    trust: TrustedNodes = node.service("trust")  # shared, so every feature sees every change
    return trust
