"""Decide which device owns an item that `restore --data-only` takes from another device's copy."""

from akshi_mesh.context.node_context import NodeContext


def heir_of(node: NodeContext, copied: bytes, key: bytes) -> bytes | None:
    """Return the key of the device that now owns the items that the node `key` stored.

    `copied` is the key of the device whose copy is being restored. This node inherits the items of
    that device and of retired devices. Another current device keeps its items, so that they are
    still deleted if it is lost later. Returns None if `key` is a lost device or not one of the
    owner's devices, whose items must not be restored.
    """
    is_retired = node.hooks.is_retired_device(key) and key in node.trust.former_devices()
    if key in (copied, node.me) or is_retired:
        return node.me
    return key if node.trust.is_own_device(key) else None
