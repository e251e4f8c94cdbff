"""Show a peer in one row, for `status` and `peers`."""

from typing import TYPE_CHECKING

from akshi_mesh.cli import output

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import PeerInfo

_FOUND_BY = {"lan": "found on the local network", "peers": "reported by peers"}


def peer_row(peer: "PeerInfo") -> tuple[str, ...]:
    """Return a peer's table cells: name, address, queued tasks, state and offered journals."""
    state = f"{peer['state']}: {peer['why']}" if peer["why"] else peer["state"]
    if peer["round_trip_ms"] is not None:
        state = f"{state}, {peer['round_trip_ms']:g} ms"
    if peer["state"] != "linked" or peer["hint"]:
        state = f"{state}; {_next_step(peer)}"
    if older := older_release(peer):
        state = f"{state}; {older}"
    queued = peer["tasks"]["queued"]
    waiting = f"{output.plural(queued, 'task')} queued" if queued else "-"
    offers = f"offers {', '.join(peer['offers'])}" if peer["offers"] else ""
    found_by = f" ({_FOUND_BY[peer['address_from']]})" if peer["address_from"] else ""
    address = f"{peer['address'] or '-'}{found_by}"
    return (peer["name"] or peer["did"], address, waiting, state, offers)


def older_release(peer: "PeerInfo") -> str:
    """Describe the features that the peer's release is missing, or return an empty string."""
    lacks = peer.get("lacks")  # missing if the node is still running an older release
    return f"older release {peer['release']}, without {', '.join(lacks)}" if lacks else ""


def _next_step(peer: "PeerInfo") -> str:
    """Return a hint for reconnecting to `peer`, or state which side has to reconnect."""
    if peer["hint"]:
        return peer["hint"]
    is_ours = peer["next_try_s"] is not None or peer["state"] == "dialling"
    return "this node keeps retrying" if is_ours else "waiting for the peer to connect"
