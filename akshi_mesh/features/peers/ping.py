"""Test the link to one peer, for `peers ping`. This needs trust, but no permission."""

import trio

from akshi_mesh.api.errors import BadRequest, Denied, PeerSilent
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.peers.operations import PING_S, PingAnswer
from akshi_mesh.transport.base import LinkInfo
from akshi_mesh.transport.errors import DialFailed, no_address
from identity.keys import Did


async def ping(node: NodeContext, who: str) -> PingAnswer:
    """Connect to a peer if necessary, and measure one round trip.

    Raises:
        NotFound: no peer has this name.
        BadRequest: `who` is this node.
        Denied: this node does not trust the peer.
        PeerSilent: the peer did not respond. The error's hint lists possible fixes.
    """
    key = node.me if who == "self" else node.trust.find(who)
    if key == node.me:
        raise BadRequest(f"could not ping {who}: it is this node", hint="akshi-node peers")
    name = node.name_of(key)
    did = str(Did(key))
    if not node.trust.may_dial(key):
        raise Denied(
            f"could not ping {name}: it is not trusted", hint=f"akshi-node trust add {did}"
        )
    trip_s = await _round_trip_s(node, key, name)
    # The peer list also knows the relay in use, and why a peer that responds may refuse work.
    peers = await node.call(node_operations.peers)
    peer = next((peer for peer in peers if peer["did"] == did), None)
    if peer is None:
        raise PeerSilent(f"{name} closed the link", hint="akshi-node peers")
    return PingAnswer(
        did=did,
        name=name,
        round_trip_ms=round(trip_s * 1000, 1),
        path=f"through {peer['via']}" if peer["via"] else _direct_path(node.links.info(key)),
        why=peer["why"],
        hint=peer["hint"],
    )


async def _round_trip_s(node: NodeContext, key: bytes, name: str) -> float:
    has_address = bool(node.addresses.addresses(key, trio.current_time()))
    may_be_relayed = node.links.has_neighbours
    if not (has_address or may_be_relayed or node.links.is_linked(key)):
        missing = no_address(str(node.did))
        raise PeerSilent(f"could not reach {name}: {missing}", hint=missing.hint or "")
    try:
        with trio.fail_after(PING_S):
            return await node.links.ping(key)
    except trio.TooSlowError:
        why = f"could not reach {name}: no answer within {PING_S:g} s"
        raise PeerSilent(why, hint="check that the other machine is on") from None
    except DialFailed as failure:
        link = node.links.info(key)
        why = f"could not reach {name}: {link.last_failure or failure}"
        raise PeerSilent(why, hint=link.hint or failure.hint or "") from failure


def _direct_path(link: LinkInfo) -> str:
    if link.is_direct_over_iroh:
        return "directly over iroh"
    return f"directly {'at' if link.dialled_by_us else 'from'} {link.address}"
