"""Put a peer's state into words, for `peers`, `status`, `doctor` and the dashboard."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from akshi_mesh.cli import output
from akshi_mesh.presentation import diagnostics, human

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import PeerInfo

UP_TO_DATE = "up to date"
WITH_GAPS = "synced with gaps"
_FOUND_BY = {"lan": "found on the local network", "peers": "reported by peers"}


def peer_row(peer: PeerInfo) -> tuple[str, ...]:
    """Return a peer's table cells: name, address, queued tasks, state and offered journals."""
    state = describe_peer(peer)
    if peer["state"] != "linked" and not peer["hint"]:
        state = f"{state}; {_next_step(peer)}"
    if older := older_release(peer):
        state = f"{state}; {older}"
    queued = peer["tasks"]["queued"]
    waiting = f"{human.plural(queued, 'task')} queued" if queued else "-"
    read_only = peer.get("read_only_offers", ())
    names = [f"{name} (read-only)" if name in read_only else name for name in peer["offers"]]
    offers = f"offers {', '.join(names)}" if names else ""
    found_by = f" ({_FOUND_BY[peer['address_from']]})" if peer["address_from"] else ""
    address = f"{peer['address'] or '-'}{found_by}"
    return (peer["name"] or peer["did"], address, waiting, state, offers)


def describe_peer(peer: PeerInfo) -> str:
    """Describe a peer's condition, its cause, and whether the peer has this node's entries."""
    condition = peer.get("condition")
    state: str = peer["state"]
    if condition in ("offline", "unreachable"):
        seen_ms = peer.get("seen_ms")
        since = f" since {human.when(seen_ms)}" if seen_ms else ", never connected"
        state = f"{condition}{since}"
    elif state == "linked" and peer["round_trip_ms"] is not None:
        state = f"{state}, {peer['round_trip_ms']:g} ms"
    is_skewed = peer.get("cause") == "clock" and bool(peer.get("clock_ahead_ms"))
    if is_skewed:
        held = "its tasks and results" if peer["clock_ahead_ms"] > 0 else "tasks and results for it"
        state = f"{state}, but {held} are held back"
    elif condition == "blocked":
        state = f"{state}, but nothing gets through"
    if peer["why"]:
        state = f"{state}: {peer['why']}"
    if is_skewed:
        hidden = "its new entries appear late here"
        if peer["clock_ahead_ms"] < 0:
            hidden = "this node's new entries appear late there"
        state = f"{state}; journals sync, but {hidden}"
    backlog = describe_backlog(peer)
    if backlog and condition != "up_to_date" and peer.get("compared_ms"):
        backlog = f"{backlog} as of {human.when(peer['compared_ms'] or 0)}"
    parts = [state, backlog] if backlog else [state]
    parts += (gap["text"] for gap in peer.get("gaps", ()))
    if unaccepted := peer.get("unaccepted"):
        parts.append(f"has not accepted {', '.join(unaccepted)}")
    cut_off = {gap.get("journal") for gap in peer.get("gaps", ()) if gap.get("kind") == "cut-off"}
    if ended := [journal for journal in peer.get("ended", ()) if journal not in cut_off]:
        parts.append(f"no longer shares {', '.join(ended)}")
    if refused := peer.get("refused_journals"):
        parts.append(f"refuses this node's entries in {', '.join(refused)}")
    return "; ".join(parts)


def describe_backlog(peer: PeerInfo) -> str:
    """Say which entries and files have yet to cross the link, or return "" if unknown."""
    if peer.get("cause") == "suspended":  # nothing syncs, and the last comparison is outdated
        return ""
    entries = peer.get("entries_behind")
    parts = [f"behind by {human.plural(entries, 'entry')}"] if entries else []
    if files := peer.get("files"):
        for verb, count, size_bytes in (
            ("send", files["to_send"], files["to_send_bytes"]),
            ("fetch", files["to_fetch"], files["to_fetch_bytes"]),
        ):
            if count:
                left = human.size(size_bytes)
                parts.append(f"{human.plural(count, 'file')} to {verb} ({left} left)")
        if files["is_full"]:
            parts.append("it has no space for files")
    if parts and peer.get("comparison") == "different":
        # A peer that refuses this node's entries stays behind.
        parts.insert(0, _with_remarks(WITH_GAPS, peer))
    # A link that lets nothing through has no current comparison. Journals sync despite a clock.
    is_stuck = peer.get("condition") == "blocked" and peer.get("cause") != "clock"
    if parts or entries is None or is_stuck:
        return ", ".join(parts)
    state = sync_state(peer)
    return _with_remarks(state, peer) if state in (UP_TO_DATE, WITH_GAPS) else state


def sync_state(peer: PeerInfo) -> str:
    """Name the state of a peer that has confirmed all entries that it accepts."""
    if peer.get("gaps") or peer.get("comparison") == "different":
        return WITH_GAPS
    return "comparison pending" if peer.get("comparison") == "pending" else UP_TO_DATE


def _with_remarks(state: str, peer: PeerInfo) -> str:
    """Add what the comparison does not cover on this link, and how to convert it to a tree."""
    remarks = ", ".join(peer.get("remarks", ()))
    return f"{state} ({remarks})" if remarks else state


def needs_comparison(peer: PeerInfo) -> bool:
    """Return whether the `peers` operation, which compares first, may give a newer state."""
    if peer["state"] != "linked":
        return False
    is_pending = peer.get("comparison") == "pending" and not peer.get("entries_behind")
    return is_pending or peer.get("comparison") == "different"


def gap_hints(peer: PeerInfo, *, only_warnings: bool = False) -> list[str]:
    gaps = (gap for gap in peer.get("gaps", ()) if gap.get("is_warning", True) or not only_warnings)
    return list(dict.fromkeys(gap["hint"] for gap in gaps if gap["hint"]))


def remedy_of(peer: PeerInfo) -> str:
    return peer.get("remedy") or peer["hint"]


def print_remedies(peers: Iterable[PeerInfo], *, running: str = "") -> None:
    """Print each hint once, with its peers. Skip a hint that equals the `running` command."""
    names: dict[str, list[str]] = {}
    for peer in peers:
        for remedy in filter(None, (remedy_of(peer), *gap_hints(peer))):
            names.setdefault(remedy, []).append(peer["name"] or peer["did"])
    names.pop(running, None)
    for remedy, affected in names.items():
        output.print_lines(f"to fix {', '.join(affected)}: {diagnostics.with_home_options(remedy)}")


def older_release(peer: PeerInfo) -> str:
    """Describe the features that the peer's release is missing, or return an empty string."""
    lacks = peer["lacks"]
    return f"older release {peer['release']}, without {', '.join(lacks)}" if lacks else ""


def _next_step(peer: PeerInfo) -> str:
    """State which side has to reconnect."""
    is_ours = peer["next_try_s"] is not None or peer["state"] == "dialling"
    return "this node keeps retrying" if is_ours else "waiting for the peer to connect"
