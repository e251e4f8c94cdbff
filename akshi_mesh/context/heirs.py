"""Decide which device owns an item that `restore --data-only` takes from another device's copy."""

from akshi_mesh.context.node_context import NodeContext


def heir_of(node: NodeContext, copied: bytes, key: bytes) -> bytes | None:
    """Return the device that takes the place of `key` in a copy of the device `copied`.

    Another of the owner's devices keeps its items, so that they still go if it is lost later.
    Returns None for a lost device, and for any other node.
    """
    is_retired = node.hooks.is_retired_device(key) and key in node.trust.former_devices()
    if key in (copied, node.me) or is_retired:
        return node.me
    return key if node.trust.is_own_device(key) else None
