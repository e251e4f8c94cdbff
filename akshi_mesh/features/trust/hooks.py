"""Give other features the trust of a stopped node."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.hooks import HomeHooks
    from akshi_mesh.context.stopped_node import StoppedNode
    from akshi_mesh.context.trusted_nodes import TrustedNodes


def fill(hooks: HomeHooks) -> None:
    """Offer the functions below."""
    hooks.trusted_nodes.fill(_trusted_nodes)


def _trusted_nodes(node: StoppedNode) -> TrustedNodes:
    trust: TrustedNodes = node.service("trust")  # one for all features, so each sees every change
    return trust
