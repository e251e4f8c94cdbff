"""Choose the peer whose journal to accept, and report whose entries it relays."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.context.trusted_nodes import TrustedNodes
from identity.keys import Did
from identity.trust import Right
from sync.journal.terms import Mark

if TYPE_CHECKING:
    from sync.engine import SyncEngine
    from sync.journal.engine import JournalEngine


def choose_peer(
    trust: TrustedNodes,
    mesh: SyncEngine,
    journal: str,
    wanted: bytes | None,
    *,
    all_writers: bool,
    has_new_terms: Callable[[bytes], bool] = lambda _peer: False,
    verb: str = "accept",  # the command that a hint repeats
) -> bytes:
    """Return the one peer that offers `journal`, or new terms for it.

    With `all_writers`, any peer that already writes to the journal qualifies too.
    """
    peers = mesh.journals.peers
    found = [peer for peer in peers.announced() if journal in peers.offers_of(peer)]
    sharing = [peer for peer in _known(trust, mesh) if peers.may_sync(peer, journal)]
    found += filter(has_new_terms, sharing)
    if all_writers:
        found += [peer for peer in _known(trust, mesh) if peers.may_write(peer, journal)]
    found = [peer for peer in dict.fromkeys(found) if wanted in (None, peer)]
    if not found and all_writers and wanted and trust.covers(wanted, "reader", journal):
        name = trust.name_of(wanted)
        why = f"could not accept all writers from {name}: it may only read {journal!r}"
        raise Denied(why, hint=f"akshi-node journal share {journal} --with {name}")
    if not found:
        why = f"no offer found for journal {journal[:64]!r}"
        raise NotFound(why, hint="akshi-node journal list")
    names = [trust.name_of(peer) for peer in found]
    if len(found) > 1:
        hint = f"akshi-node journal accept {journal} --from {names[0]}"
        if verb != "accept":
            hint = f"add --from {names[0]}"
        raise BadRequest(
            f"{' and '.join(names)} offer {journal!r}; choose one of these peers with --from",
            hint=f"{hint} --all-writers" if all_writers else hint,
        )
    return found[0]


def give_right(trust: TrustedNodes, peer: bytes, right: Right) -> None:
    # Sharing must not let a fleet member outlast its revocation, or change the kind of an existing
    # trust entry.
    as_member = bool(trust.members.get(peer) or trust.store.get(peer))
    trust.add(str(Did(peer)), allow=[str(right)], as_member=as_member)


def is_handed_over(trust: TrustedNodes, engine: JournalEngine, journal: str, peer: bytes) -> bool:
    """Return whether a connected `peer` asks this node to become its upstream in `journal`.

    The request is `Mark.UPSTREAM`, but every downstream sends that mark, even after `journal
    unshare`. So the mark is ignored from a current or former downstream. It is also ignored from a
    reader, which a handover would turn into a writer.
    """
    link = engine.sharing.links.get(peer)
    if link is None or Mark.UPSTREAM not in link.their_terms.marks_of(journal):
        return False
    if trust.covers(peer, "reader", journal):
        return False
    was_below = engine.trees.view.inviter_of(journal, peer) == engine.erasures.me
    return not (was_below or peer in trust.store.downstreams_of(journal))


def still_relayed(trust: TrustedNodes, mesh: SyncEngine, journal: str, writer: bytes) -> str:
    """Return a clause that names the peers through which `writer`'s entries arrive, or ""."""
    may_relay = mesh.journals.peers.may_relay
    names = [
        trust.name_of(peer) for peer in _known(trust, mesh) if may_relay(peer, journal, writer)
    ]
    if not names:
        return ""
    return (
        f"; its entries still arrive through {' and '.join(names)} (all writers); to end that: "
        f"akshi-node trust remove {names[0]} --right writers:{journal}"
    )


def _known(trust: TrustedNodes, mesh: SyncEngine) -> list[bytes]:
    return sorted({*mesh.journals.peers.announced(), *(entry.public_key for entry in trust.store)})
