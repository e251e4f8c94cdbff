"""Withdraw the grants of a peer that a stopped node no longer trusts."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.stopped_node import StoppedNode


def withdraw(node: StoppedNode, key: bytes) -> bool:
    from akshi_mesh.features.grant.service import open_store

    return bool(open_store(node).withdraw_key(key))
