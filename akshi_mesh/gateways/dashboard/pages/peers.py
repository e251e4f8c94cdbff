"""The peer pages: the mesh diagram and table, peer details, and invitations."""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.api.shapes import PeerInfo
from akshi_mesh.cli.peer_rows import describe_backlog, remedy_of
from akshi_mesh.features.invite import operations as invite_operations
from akshi_mesh.features.journal import operations as journal_operations
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.peers import operations as peers_operations
from akshi_mesh.features.trust import operations as trust_operations
from akshi_mesh.gateways.dashboard.host_calls import CAPABILITY_NAMES
from akshi_mesh.gateways.dashboard.peer_rights import peer_rights
from akshi_mesh.gateways.dashboard.sentences import KEY_CHARS
from akshi_mesh.gateways.dashboard.view import Get, Post, View
from akshi_mesh.gateways.dashboard.wording import capability, right
from akshi_mesh.presentation.pasted import find_did, find_invitation
from identity.permissions import JOURNAL_ACTS
from sandbox.formats.plain_text import truncate

KNOCKS_MAX: Final = 5  # unknown nodes listed; anyone can try to connect
LISTED_MAX: Final = 100  # the Machines page lists all of them
DRAWN_MAX: Final = 6  # with more peers, the table is clearer than a diagram
SOON_S: Final = 10.0  # no countdown is shown for a retry this soon
NAME_CHARS: Final = 11  # the longest name that fits in a diagram node
HOURS: Final = {"1": "for 1 hour", "24": "for 1 day", "168": "for 7 days"}
# The labels of the peers that this node refuses to link with, by cause.
WITHHELD: Final = {"suspended": "suspended", "hold": "on hold"}
# Diagram layout: x positions in percent, by the number of peers in a row, and row height in pixels.
_COLUMNS: Final = {1: (50.0,), 2: (25.0, 75.0), 3: (17.0, 50.0, 83.0)}
_ROW: Final = 118


@dataclass(frozen=True, slots=True)
class DrawnNode:
    """A peer's box in the mesh diagram."""

    name: str
    path: str
    x: float
    y: int
    kind: str
    words: str
    label: str  # shown on the link


def row(peer: PeerInfo) -> dict[str, Any]:
    """Return the template variables for a peer."""
    waiting = peer["tasks"]["queued"]
    kind = "warn"
    cause = peer.get("cause", "")
    if cause in WITHHELD:
        label = WITHHELD[cause]
    elif peer.get("condition") == "blocked":
        label = "blocked"
    elif peer["state"] == "linked":
        kind = "fine"
        label = f"linked by {peer['via']}" if peer["via"] else "linked"
    elif peer["state"] == "idle":
        label = "not connected"
    else:
        label = "down"
    next_s = peer["next_try_s"]
    turn = ""
    if peer["state"] != "linked" and not peer["hint"]:
        is_ours = next_s is not None or peer["state"] == "dialling"
        turn = "This node keeps retrying." if is_ours else "The peer must connect to this node."
    return {
        **peer,
        "title": peer["name"] or short(peer["did"]),
        "path": f"/peers/{peer['did']}",
        "kind": kind,
        "words": label,
        "is_withheld": cause in WITHHELD,
        "removal": peer.get("removal"),
        # The pages have a notice that gives the commands, and says what to check before them.
        "hint": "" if cause in WITHHELD else remedy_of(peer),
        "backlog": describe_backlog(peer),
        "unaccepted": peer.get("unaccepted", ()),
        # These times stand still, so that the page's ETag does not change on every poll.
        "as_of_ms": None if peer["state"] == "linked" else peer.get("compared_ms"),
        "lost_ms": None if peer["state"] == "linked" else peer.get("seen_ms"),
        "turn": turn,
        "waiting": waiting,
        # Round up to the minute, so that the page's ETag does not change on every poll.
        "next_ms": None if next_s is None or next_s < SOON_S else _minute(next_s),
    }


def _minute(next_s: float) -> int:
    return -(-(now_ms() + round(next_s * 1_000)) // 60_000) * 60_000


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def short(did: str) -> str:
    """Return a prefix of a DID's key that is long enough to distinguish nodes."""
    return did.rpartition(":")[2][:KEY_CHARS]


def picture(rows: list[dict[str, Any]]) -> tuple[list[DrawnNode], int, int]:
    """Lay out the diagram that shows this node and its peers.

    Return the peers' boxes, this node's y coordinate, and the diagram's height. Peers go in rows
    below and above this node, so that no connecting line passes behind another box.
    """
    above = rows[3:]
    below = rows[:3]
    own_y = 40 + (_ROW if above else 0)
    drawn = []
    for group, y in ((above, 40), (below, own_y + _ROW)):
        for x, peer in zip(_COLUMNS.get(len(group), ()), group, strict=True):
            trip = peer["round_trip_ms"]
            label = "" if trip is None else f"{trip:g} ms"
            if peer["waiting"] and peer["kind"] != "fine":
                label = f"{peer['waiting']} queued"
            name = truncate(peer["title"], NAME_CHARS)
            kind = "" if peer["kind"] == "fine" else "down"
            words = "by relay" if peer["via"] else peer["words"]
            drawn.append(DrawnNode(name, peer["path"], x, y, kind, words, label))
    return drawn, own_y, own_y + _ROW + 40


async def read_only_offers(view: View) -> set[tuple[str, str]]:
    """Return the DID and the journal of each offer that would not let this node write."""
    found = set()
    for peer in view.node["peers"]:
        if peer["offers"]:
            offers = await view.call(journal_operations.offers, peer["did"])
            found |= {(peer["did"], offer.journal) for offer in offers if offer.is_read_only}
    return found


def _is_listed(peer: PeerInfo) -> bool:
    # Own devices belong on the Devices page, unless an offer or a removal needs a decision.
    return bool(peer["offers"] or peer.get("removal") or not peer.get("device_role"))


async def peers(view: View) -> Response:
    knocks = view.knocks
    rows = [row(peer) for peer in view.node["peers"] if _is_listed(peer)]
    rows.sort(key=lambda peer: peer["kind"] == "fine")  # problems first
    drawn, own_y, height = picture(rows) if 0 < len(rows) <= DRAWN_MAX else ([], 0, 0)
    trusted = [
        entry for entry in await view.call(trust_operations.list_) if entry.state == "trusted"
    ]
    fleets: dict[str, list[trust_operations.TrustedInfo]] = {}
    for line in trusted:
        if line.kind == "fleet":
            fleets.setdefault(line.did, []).append(line)
    return view.page(
        "peers.j2",
        peers=rows[:LISTED_MAX],
        total=len(rows),
        linked=sum(peer["state"] == "linked" for peer in rows),
        drawn=drawn,
        own_y=own_y,
        height=height,
        knocks=knocks[:KNOCKS_MAX],
        knocks_left_out=max(0, len(knocks) - KNOCKS_MAX),
        rights={entry.did: entry.allow for entry in trusted if entry.kind == "node"},
        approvers={entry.did for entry in trusted if entry.approves},
        fleets=fleets,
        suspended={peer["did"] for peer in rows if peer.get("cause") == "suspended"},
        read_only_offers=await read_only_offers(view),
        invitations=await view.call(invite_operations.list_),
        **_choices(view),
    )


async def peer(view: View) -> Response:
    found = [peer for peer in view.node["peers"] if peer["did"] == view.path["did"]]
    if not found:
        raise NotFound("peer not found", hint="akshi-node peers")
    known = await view.call(trust_operations.list_)
    trusted = next((entry for entry in known if entry.did == view.path["did"]), None)
    choices = _choices(view)
    allowed = set(trusted.allow) if trusted else set()
    offers = await view.call(journal_operations.offers, view.path["did"])
    # A declined or revoked journal is shared under "Allow more", even if this node has no entries.
    local = {journal["name"] for journal in view.node["journals"] if journal.get("is_kept_local")}
    declined = {offer.journal for offer in offers if offer.is_declined}
    journals = sorted({*choices["journals"], *(declined - local)})
    return view.page(
        "peer.j2",
        peer=row(found[0]),
        trusted=trusted,
        offers=[offer for offer in offers if not offer.is_declined],
        passed_on=_passed_on(view, found[0]),
        capabilities={
            key: name
            for key, name in choices["capabilities"].items()
            if trusted and key not in trusted.caps
        },
        agents=[name for name in choices["agents"] if not allowed & {f"a2a:{name}", "a2a:*"}],
        journals=[name for name in journals if not allowed & {f"journal:{name}", "journal:*"}],
    )


def _passed_on(view: View, peer: PeerInfo) -> list[str]:
    """Return the journals of `peer` that other nodes have too, and so could still serve to it."""
    own = {"kind": "node", "name": peer["name"] or peer["did"]}
    found = []
    for journal in view.node["journals"]:
        others = [share for share in journal["shares"] if not own.items() <= share.items()]
        is_direct = len(others) < len(journal["shares"]) or own["name"] in journal["shared_with"]
        is_of_devices = peer.get("device_role") and any(s["kind"] == "devices" for s in others)
        if others and (is_direct or is_of_devices):
            names = ", ".join(share["name"] for share in others)
            found.append(f"{journal['name']} (also shared with {names})")
    return found


async def dial(view: View) -> Response:
    await view.call(node_operations.add_peer, view.path["did"])
    return view.go(f"/peers/{view.path['did']}", flash="Connected.")


async def remove(view: View) -> Response:
    done = await view.call(trust_operations.remove, view.path["did"])
    return view.go("/peers", flash=f"This node no longer trusts the peer: {done['note']}.")


async def remove_right(view: View) -> Response:
    right_text = view.form.get("right", "")
    did = view.path["did"]
    act, _, journal = right_text.partition(":")
    if act in JOURNAL_ACTS and "*" not in journal:  # this also ends its place in the tree
        name = view.names.get(did, did)
        done = await view.call(journal_operations.unshare, journal, name)
        return view.go(f"/peers/{did}", flash=f"Revoked: {done['note']}.")
    await view.call(trust_operations.remove, did, right=right_text)
    return view.go(f"/peers/{did}", flash=f"Revoked the permission to {right(right_text)}.")


async def remove_capability(view: View) -> Response:
    did = view.path["did"]
    cap = view.typed("cap")
    await view.call(trust_operations.remove, did, cap=cap)
    return view.go(f"/peers/{did}", flash=f"The peer's tasks may no longer use {capability(cap)}.")


async def remove_approval_right(view: View) -> Response:
    done = await view.call(trust_operations.remove, view.path["did"], approves=True)
    return view.go(f"/peers/{view.path['did']}", flash=f"{done['note'].capitalize()}.")


async def allow(view: View) -> Response:
    """Grant more permissions to a trusted node, or to the fleet members with a given tag."""
    did = view.path["did"]
    rights = _rights(view)
    if not any(rights.values()):
        raise BadRequest("nothing was allowed; tick a permission, or enter a budget")
    flash = "Allowed."
    if "tag" in view.form:
        await view.call(trust_operations.add, did, tags=[view.typed("tag")], **rights)
    else:
        journals = _journals_in(rights["allow"])
        others = [text for text in rights["allow"] if text not in journals]
        unshared: dict[str, Any] = rights | {"allow": others}
        await view.call(trust_operations.add, did, **unshared)
        for text, journal in journals.items():
            is_reader = text.startswith("reader:")
            shared = await view.call(journal_operations.share, journal, did, read_only=is_reader)
            if shared.state != "shared":
                flash += f" The journal {journal} syncs once {shared.peer} accepts it."
    return view.go(view.back(f"/peers/{did}"), flash=flash)


def _journals_in(rights: Sequence[str]) -> dict[str, str]:
    """Map each of `rights` that shares one journal to that journal's name."""
    split = ((text, *text.partition(":")) for text in rights)
    return {text: name for text, act, _, name in split if act in JOURNAL_ACTS and "*" not in name}


async def take_line(view: View) -> Response:
    """Revoke the permissions granted to a fleet tag."""
    done = await view.call(trust_operations.remove, view.path["did"], tag=view.typed("tag"))
    return view.go("/peers", flash=f"{done['note'].capitalize()}.")


async def trust(view: View) -> Response:
    """Handle the form that adds a trusted node by its DID."""
    name = view.typed("called") or None
    address = view.typed("address") or None
    did = find_did(view.typed("did"))
    added = await view.call(trust_operations.add, did, name=name, address=address)
    flash = "Trusted. The node may connect, but has no other permissions yet."
    return view.go(f"/peers/{added.did}", flash=flash)


def _rights(view: View) -> dict[str, Any]:
    """Read the permissions to grant to another node from the submitted form."""
    allow = view.form.getlist("allow")
    journals = list(_journals_in(allow).values())
    if twice := [journal for journal in journals if journals.count(journal) > 1]:
        raise BadRequest(f"choose either writing or only reading for the journal {twice[0]}")
    caps = view.form.getlist("caps")
    daily = view.typed("spend")
    found: dict[str, Any] = {"allow": allow, "caps": caps}
    if "approves" in view.form:
        found["approves"] = True
    return found | ({"spend": f"{daily.removesuffix('/day')}/day"} if daily else {})


async def accept(view: View) -> Response:
    """Trust a node that wants to connect."""
    await view.call(
        peers_operations.accept,
        view.path["did"],
        name=view.form.get("name", "").strip() or None,
        allow=_rights(view)["allow"],
    )
    return view.go(
        f"/peers/{view.path['did']}", flash="Accepted. The peer will connect automatically."
    )


async def ignore(view: View) -> Response:
    await view.call(peers_operations.ignore, view.path["did"])
    return view.go("/peers", flash="Ignored. This node will not be listed again.")


async def accept_journal(view: View) -> Response:
    """Accept a peer's offer to sync one of its journals with this node."""
    did = view.path["did"]
    journal = view.form.get("journal", "")
    if "own_entries" in view.form:
        # The owner has confirmed what `accept` refuses. The peer does not become the upstream.
        shared = await view.call(journal_operations.share, journal, did)
    else:
        shared = await view.call(journal_operations.accept, journal, peer=did)
    note = f" Note: {shared.note}." if shared.note else ""
    return view.go(f"/peers/{did}", flash=f"The journal {journal} is shared now.{note}")


async def decline_journal(view: View) -> Response:
    did = view.path["did"]
    await view.call(journal_operations.decline, view.form.get("journal", ""), peer=did)
    return view.go(f"/peers/{did}", flash="Declined. You can still share it under “Allow more”.")


# --- invitations ----------------------------------------------------------------------------------


async def invite(view: View) -> Response:
    return view.page("invite.j2", **_choices(view), made=None)


def _choices(view: View) -> dict[str, Any]:
    used = {name for agent in view.node["agents"] for name in agent["capabilities"]}
    return {
        "agents": [agent["name"] for agent in view.node["agents"]],
        "journals": [
            journal["name"]
            for journal in view.node["journals"]
            if not journal.get("is_kept_local")
            # A journal that is only a peer's offer is not this node's to share.
            and (journal["entries"] or journal["shares"] or not journal["offered_by"])
        ],
        "capabilities": {
            key: name for key, name in CAPABILITY_NAMES.items() if key in used and key != "spend"
        },
        "hours": HOURS,
    }


async def make_invitation(view: View) -> Response:
    """Create and display an invitation. It contains a secret, so it must never appear in a URL."""
    import segno  # few pages need it

    form = view.form
    hours = form.get("hours", "")
    if hours not in HOURS:
        raise BadRequest("choose how long the invitation is valid")
    rights = _rights(view)
    readers = {
        text: name
        for text, name in _journals_in(rights["allow"]).items()
        if text.startswith("reader:")
    }
    others = [text for text in rights["allow"] if text not in readers]
    offered: dict[str, Any] = rights | {"allow": others}
    made = await view.call(
        invite_operations.make,
        name=form.get("name", "").strip() or None,
        until_ms=now_ms() + int(hours) * 3_600_000,
        read_only=list(readers.values()),
        **offered,
    )
    code = segno.make(made.line, error="l")
    dark = [
        f"M{x} {y}h1v1h-1z"
        for y, line in enumerate(code.matrix)
        for x, is_dark in enumerate(line)
        if is_dark
    ]
    return view.page(
        "invite.j2",
        **_choices(view),
        made=made,
        allowed=await _granted_by(view, made.id, rights),
        qr="".join(dark),
        qr_size=len(code.matrix),
    )


async def _granted_by(view: View, invitation_id: str, asked: dict[str, Any]) -> list[str]:
    """Describe all that an invitation grants. The node adds to the permissions that were asked."""
    listed = await view.call(invite_operations.list_)
    allowed = [text for info in listed if info.id == invitation_id for text in info.allow]
    granted = [line.words for line in peer_rights(allowed)]
    granted += [f"use {capability(cap)} in its tasks" for cap in asked["caps"]]
    if "spend" in asked:
        granted.append(f"spend {asked['spend']}")
    if "approves" in asked:
        granted.append("answer approval requests for you")
    return granted


async def undo_invitation(view: View) -> Response:
    done = await view.call(invite_operations.undo, view.path["id"])
    return view.go("/peers", flash=f"{done['note'].capitalize()}.")


async def join(view: View) -> Response:
    """Accept an invitation from another machine."""
    line = view.form.get("line", "").strip()
    if not line:
        raise BadRequest("paste the invitation from the other machine")
    name = view.form.get("name", "").strip() or None
    joined = await view.call(invite_operations.join, find_invitation(line), name=name)
    flash = "Joined. Both machines trust each other now."
    if joined.follows:
        journals = ", ".join(joined.follows)
        flash += f" The other machine can erase records and remove writers in: {journals}."
    if joined.destroys:
        flash += " After the undo time, its erasures also destroy this machine's own entries."
    if joined.brokers:
        flash += f" This machine uses the broker {', '.join(joined.brokers)}."
    if joined.relays_left_out:
        flash += f" It does not use the relay {', '.join(joined.relays_left_out)}."
    if joined.unshared:
        flash += f" These journals exist here and stay private: {', '.join(joined.unshared)}."
    return view.go(f"/peers/{joined.did}", flash=flash)


ROUTES = (
    Get("/peers", peers),
    Post("/peers/{did}/dial", dial, again=peer),
    Post("/peers/{did}/remove", remove),
    Post("/peers/{did}/accept", accept),
    Post("/peers/{did}/allow", allow, again=peer),
    Post("/peers/{did}/tag", allow, again=peers),
    Post("/peers/{did}/untag", take_line),
    Post("/peers/{did}/right", remove_right),
    Post("/peers/{did}/cap", remove_capability),
    Post("/peers/{did}/approves", remove_approval_right),
    Post("/peers/{did}/ignore", ignore),
    Post("/peers/{did}/journal", accept_journal),
    Post("/peers/{did}/decline", decline_journal),
    Get("/peers/invite", invite),
    Post("/peers/invite", make_invitation, again=invite),
    Post("/peers/invite/{id}/undo", undo_invitation),
    Post("/peers/join", join, again=invite, is_slow=True),
    Post("/peers/trust", trust, again=peers),
    Get("/peers/{did}", peer),
)
