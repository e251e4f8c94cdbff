"""Decide what the owner is told about a peer: its condition, the cause and the likeliest remedy.

The node installs `explain` as a hook of `Links`, so every `LinkInfo` has passed through it. The
result reaches `peers`, `status`, `doctor` and the dashboard as fields of `PeerInfo`, which defines
the conditions and the causes.
"""

from dataclasses import replace
from typing import Final

import trio

from akshi_mesh.api.shapes import PeerCondition
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.transport.address import Address, WildcardAddress
from akshi_mesh.transport.base import LinkCause, LinkInfo
from akshi_mesh.transport.errors import NoAddressAnswers, PortClosed, Unanswered
from sandbox.formats.hints import RunOn, run_on
from sync.support import WriteFailure

CHECK_MACHINE: Final = "check that the machine is on; for other causes: akshi-node peers ping NAME"


def explain(node: NodeContext, link: LinkInfo) -> LinkInfo:
    """Add what the node knows about the cause of a link's problem, and the likeliest remedy."""
    failure = link.failure
    if failure is None:
        return _explain_storage(node, link) if link.state == "up" else link
    if isinstance(failure, Unanswered) and failure.address:
        return _explain_unanswered(node, link, Address.parse(failure.address))
    if isinstance(failure, PortClosed) and failure.address:
        return _explain_closed_port(node, link, Address.parse(failure.address))
    if isinstance(failure, NoAddressAnswers):
        return replace(link, cause="silent", remedy=CHECK_MACHINE if failure.address else None)
    return link


def condition_of(
    link: LinkInfo | None, *, cause: LinkCause, entries_behind: int | None
) -> PeerCondition:
    """Summarize a peer's state.

    `link` is None if this node is not trying to connect, `cause` is empty if there is no problem,
    and `entries_behind` is None if no journal has been compared.
    """
    if link is None:
        return "unreachable" if cause == "other" else "idle"
    if link.state != "up":
        return "offline" if cause in ("", "silent") else "unreachable"
    if cause:
        return "blocked"
    if entries_behind is None:
        return "connected"
    return "behind" if entries_behind else "up_to_date"


def _explain_storage(node: NodeContext, link: LinkInfo) -> LinkInfo:
    failure = node.mesh.write_failures.get(link.peer)
    if failure is None:
        return link
    name = node.name_of(link.peer)
    why = f"{name} cannot write to its disk, so it accepts nothing"
    hint = f"{run_on(name)} akshi-node status"
    if failure is WriteFailure.DISK_FULL:
        why = f"the disk of {name} is full, so it accepts nothing"
        hint = f"free disk space on {name}"
    return replace(link, cause="disk", last_failure=why, hint=hint)


def _explain_closed_port(node: NodeContext, link: LinkInfo, address: Address) -> LinkInfo:
    remedy = f"{RunOn.OTHER_MACHINE} akshi-node run --detach"
    has_never_linked = node.mesh.support.release_of(link.peer) is None
    if has_never_linked:  # it may listen only on loopback
        listen = address if address.is_local else WildcardAddress("", address.port)
        remedy += f" --listen {listen} --keep"
    hint = f"{link.hint}; if its address has changed: {_new_address_command(node, link)}"
    return replace(link, cause="refused", hint=hint, remedy=remedy)


def _explain_unanswered(node: NodeContext, link: LinkInfo, address: Address) -> LinkInfo:
    """Explain a connection that the other end closed without responding to the handshake.

    A node does that to an untrusted caller, and also if the handshake is for another node's key.
    """
    command = _new_address_command(node, link)
    if holder := _linked_peer_at(node, address):
        why = f"no answer: {address} is now the address of {node.name_of(holder)}"
        return replace(link, cause="address", last_failure=why, hint=command)
    why = f"{link.last_failure}, or another node may now have the address {address}"
    remedy = link.hint
    if node.devices.role_of(link.peer):
        why = (
            "no answer: this device may have been removed from the group or blocked, "
            f"or another node may now have the address {address}"
        )
        remedy = f"{RunOn.OTHER_MACHINE} akshi-node devices list"
    hint = f"{remedy}; if its address has changed: {command}"
    return replace(link, cause="unanswered", last_failure=why, hint=hint, remedy=remedy)


def _new_address_command(node: NodeContext, link: LinkInfo) -> str:
    return f"akshi-node trust add {node.name_of(link.peer)} --address HOST:PORT"


def _linked_peer_at(node: NodeContext, address: Address) -> bytes | None:
    now_s = trio.current_time()
    peers = node.links.neighbours()
    return next((key for key in peers if address in node.addresses.addresses(key, now_s)), None)
