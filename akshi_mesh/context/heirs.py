"""Decide which device owns an item that `restore --data-only` takes from another device's copy."""

from akshi_mesh.context.node_context import NodeContext


def heir_of(node: NodeContext, source: bytes, creator: bytes) -> bytes | None:
    """Return the key of the device that now owns the items that the node `creator` stored.

    `source` is the key of the device whose copy is being restored. This node inherits the items of
    that device, and of retired devices: those that the owner removed without reporting them lost.
    Another current device keeps its items, so that they are still deleted if it is lost later.

    Returns None if the items must not be restored, because `creator` is a lost device or is not
    one of the owner's devices.
    """
    # `former_devices` only lists devices that had full access.
    is_retired = node.devices.is_retired(creator) and creator in node.trust.former_devices()
    if creator in (source, node.me) or is_retired:
        return node.me
    return creator if node.trust.is_own_device(creator) else None
