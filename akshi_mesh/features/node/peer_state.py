"""Decide what the owner is told about a peer: its condition, the cause and the likeliest remedy.

The node installs `explain` as a hook of `Links`, so every `LinkInfo` has passed through it. The
result reaches `peers`, `status`, `doctor` and the dashboard as fields of `PeerInfo`, which defines
the conditions and the causes.

A peer that has moved looks the same as one that is stopped. If it was restored elsewhere, its old
machine must never run again, so no hint for a peer that has linked before says to start anything.
"""

import shlex
from dataclasses import replace
from typing import Final

import trio

from akshi_mesh.api.shapes import PeerCondition
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.transport.address import Address, WildcardAddress
from akshi_mesh.transport.base import LinkCause, LinkInfo
from akshi_mesh.transport.errors import NoAddressAnswers, PortClosed, Unanswered
from sandbox.formats.hints import RunOn, run_on
from sync.journal.terms import Mark
from sync.support import WriteFailure

CHECK_MACHINE: Final = "check that the machine is on; for other causes: akshi-node peers ping NAME"
# A hint mentions no peer, so that `status` prints it once for all the peers that it applies to.
IF_MOVED: Final = "if it has moved: akshi-node trust add NAME --address HOST:PORT"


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
        remedy = CHECK_MACHINE if failure.address else None
        if remedy and _may_have_moved(node, link):
            remedy = f"{IF_MOVED}; otherwise {remedy}"
        return replace(link, cause="silent", remedy=remedy)
    return link


def condition_of(
    link: LinkInfo | None, *, cause: LinkCause, entries_behind: int | None
) -> PeerCondition:
    """Summarize a peer's state.

    `link` is None if this node is not trying to connect, `cause` is empty if there is no problem,
    and `entries_behind` is None if no journal has been compared.
    """
    if link is None:
        return "unreachable" if cause in ("suspended", "hold", "other") else "idle"
    if link.state != "up":
        return "offline" if cause in ("", "silent") else "unreachable"
    if cause:
        return "blocked"
    if entries_behind is None:
        return "connected"
    return "behind" if entries_behind else "up_to_date"


def _explain_storage(node: NodeContext, link: LinkInfo) -> LinkInfo:
    if own := node.mesh.write_failure:
        why = "this node cannot write to its disk"
        hint = "akshi-node status"
        if own is WriteFailure.DISK_FULL:
            why = "this node's disk is full"
            hint = "free disk space on this node"
        why += ", so it accepts nothing and falls behind"
        return replace(link, cause="disk", last_failure=why, hint=hint)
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
    if _may_have_moved(node, link):
        check = "otherwise check that its node is running, and listens at that address"
        hint = f"if it has moved: {_new_address_command(node, link)}; {check}"
        return replace(link, cause="refused", hint=hint, remedy=f"{IF_MOVED}; {check}")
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
        remedy += f"; {_if_restored(node, link.peer)}"
    elif _may_have_moved(node, link):
        remedy = _if_restored(node, link.peer)
    hint = f"{remedy}; if its address has changed: {command}"
    if _may_have_moved(node, link):
        remedy = f"{remedy}; {IF_MOVED}"
    return replace(link, cause="unanswered", last_failure=why, hint=hint, remedy=remedy)


def _may_have_moved(node: NodeContext, link: LinkInfo) -> bool:
    """Return whether the peer has linked before, and has a trust entry that can take an address.

    A fleet member has no entry, and `trust add` would keep it trusted after its revocation.
    """
    has_linked = node.mesh.support.release_of(link.peer) is not None
    return has_linked and node.trust.store.get(link.peer) is not None


def _if_restored(node: NodeContext, peer: bytes) -> str:
    """Return the commands with which a peer that has forgotten this node syncs with it again.

    A bare `trust add` would link the nodes without their journals. The commands name only journals
    that the peer has synced, and a reader stays a reader, so they grant nothing new.
    """
    engine = node.mesh.journals
    is_device = bool(node.devices.role_of(peer))
    implied = node.trust.store.shared_with_devices() if is_device else ()
    marks = engine.store.differences.marks_of(peer)
    arguments = [str(node.did)]
    for journal in engine.sharing.names(peer):
        if journal not in implied and peer in engine.confirmations.ever_shared(journal):
            is_reader = Mark.READ_ONLY in marks.get(journal, Mark(0))
            arguments += ["--allow", f"{'reader' if is_reader else 'journal'}:{journal}"]
    commands = f"akshi-node trust add {shlex.join(arguments)}"
    if is_device:  # this also works if the backup is older than the group
        commands += f"; and: akshi-node devices accept {node.did}"
    condition = "if it was restored from a backup that lacks this node"
    return f"{condition}, {RunOn.OTHER_MACHINE} {commands}"


def _new_address_command(node: NodeContext, link: LinkInfo) -> str:
    return f"akshi-node trust add {shlex.quote(node.name_of(link.peer))} --address HOST:PORT"


def _linked_peer_at(node: NodeContext, address: Address) -> bytes | None:
    now_s = trio.current_time()
    peers = node.links.neighbours()
    return next((key for key in peers if address in node.addresses.addresses(key, now_s)), None)
