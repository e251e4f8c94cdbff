"""Share journals with nodes, own devices and keepers, and accept the offers of peers."""

import shlex
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, Literal

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.api.shapes import JournalShare
from akshi_mesh.config.model import Scope
from akshi_mesh.context.link_limit import check_room
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.journal import declined
from akshi_mesh.features.journal.accepting import (
    choose_peer,
    give_right,
    is_handed_over,
    still_relayed,
)
from akshi_mesh.features.journal.operations import JournalOffer, SharedJournal
from akshi_mesh.features.journal.read_only import ReadOnlyJournals
from akshi_mesh.features.journal.rulings import waiting_rulings
from akshi_mesh.features.journal.shares import OWN_DEVICES
from identity.keys import Did
from identity.permissions import JOURNAL_ACTS, POSITION_ACTS
from identity.trust import Fleet, Right, check_tags
from sync.journal.entry import check_name
from sync.journal.erasures import DAILY_MAX
from sync.journal.terms import Mark
from sync.journal.view import JournalView
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.features.journal.keepers import Keepers
    from akshi_mesh.features.journal.positions import TreePositions
    from sync.engine import SyncEngine

UPSTREAM_MAY: Final = "which can erase its records and remove its writers"


@dataclass(eq=False, repr=False, kw_only=True)
class JournalSharing:
    """Changes who may read and write the journals of a running node."""

    database: Database
    mesh: SyncEngine
    trust: TrustedNodes
    keepers: Keepers
    read_only: ReadOnlyJournals
    positions: TreePositions
    is_metered: Callable[[], bool]
    scopes: Callable[[], Mapping[str, Scope | None]]
    shares: Callable[[], Mapping[str, list[JournalShare]]]
    has_agent: Callable[[str], bool]  # whether an agent here may write the journal
    write_settings: Callable[[str, Mapping[str, str | bool]], Awaitable[None]]

    def may_share(self, journal: str) -> bool:
        """Return whether an invitation may share `journal` with the other node automatically.

        Users cannot see the journal names inside an invitation, so only a journal that does not
        exist here yet qualifies. An existing journal needs an explicit `journal share`.
        """
        store = self.trust.store
        rights = {Right(act, journal) for act in JOURNAL_ACTS}
        is_shared = journal in store.device_journals or any(
            rights & entry.rights for entry in store
        )
        return not (journal in self.scopes() or is_shared or self.why_private(journal))

    def may_join(self, journal: str) -> bool:
        """Return whether another own device may make this node share `journal` with all of them."""
        return self.may_share(journal) and journal not in self.shares()

    def share_with_devices(self, journal: str) -> SharedJournal:
        """Share `journal` with all present and future own devices. Raises like `share`."""
        trust = self.trust
        self._check_not_local(check_name(journal))
        self._check_room(journal, trust.store.own_devices())
        trust.replace(trust.store.with_device_journal(journal, is_shared=True))
        names = sorted(map(trust.name_of, filter(trust.is_own_device, trust.store.own_devices())))
        entries = JournalView(self.database).counts(journal)["entries"]
        return SharedJournal(journal, OWN_DEVICES, entries, "offered", devices=tuple(names))

    def unshare_with_devices(self, journal: str) -> str:
        """Undo `share_with_devices` on this node, and return a message. Raises NotFound."""
        if journal not in self.trust.store.shared_with_devices():
            why = f"the journal {journal[:64]!r} is not shared with all your devices"
            raise NotFound(why, hint="akshi-node journal list")
        self.trust.replace(self.trust.store.with_device_journal(journal, is_shared=False))
        return f"{journal!r} is no longer shared with all your devices; they keep their entries"

    def share(
        self, journal: str, who: str, *, read_only: bool = False, leads: bool = True
    ) -> SharedJournal:
        """Give a trusted node access to `journal`, and offer the journal to it.

        With `leads`, this node also offers to be the upstream of a node that it has invited.

        Raises:
            JournalError: the journal name is invalid.
            NotFound: no node is named `who`.
            Denied: the node is not trusted, the journal is configured as local, the link has no
                room for it, or `read_only` is set but another permission lets the node write.
        """
        trust = self.trust
        peer = self.check_sharing(journal, who)
        before = trust.store
        given = Right("reader" if read_only else "journal", journal)
        replaced = Right("journal" if read_only else "reader", journal)
        if leads:  # first, or a quick `accept` would see the journal without the position
            self.positions.offer(journal, peer)
        give_right(trust, peer, given)
        if (entry := trust.store.get(peer)) and replaced in entry.rights:
            trust.replace(trust.store.without_right(peer, replaced))
        if read_only and self.mesh.journals.peers.may_write(peer, journal):
            trust.replace(before)
            raise Denied(
                f"could not share {journal!r} read-only: {who} may write to it as an own device, "
                "or through a wildcard, tag or grant",
                hint="akshi-node journal list",
            )
        declined.remove(self.database, peer, journal)
        shared = replace(self._shared(journal, peer), read_only=read_only)
        if leads and not read_only and self.mesh.journals.trees.is_read_only(journal):
            way = self.read_only.way_to_write(journal, peer)
            note = f"nobody below this node can write to {journal!r} while it may only read; {way}"
            return replace(shared, note=note)
        links = self.mesh.journals.trees.links(journal)
        is_equal = peer not in trust.store.downstreams_of(journal)
        if is_equal and links.downstreams and links.upstream is None and not read_only:
            note = (
                "an equal does not get the entries of the nodes below this one; to make it the top "
                f"of the whole journal: akshi-node journal hand-over {journal} "
                f"--to {shlex.quote(shared.peer)} --output undone.jsonl"
            )
            return replace(shared, note=note)
        return shared

    def check_sharing(self, journal: str, who: str) -> bytes:
        """Return the key of `who`, or raise like `share`."""
        check_name(journal)
        peer = self.trust.find(who)
        if self.trust.lookup(peer) is None:
            raise Denied(f"not trusted: {who}", hint=f"akshi-node trust add {who}")
        self._check_not_local(journal)
        self._check_room(journal, [peer])
        return peer

    def _shared(self, journal: str, peer: bytes) -> SharedJournal:
        announced = self.mesh.journals.peers.announced().get(peer)
        state: Literal["shared", "offered", "away"] = "away"
        if announced is not None:
            state = "shared" if journal in announced[1] else "offered"
        entries = JournalView(self.database).counts(journal)["entries"]
        return SharedJournal(journal, self.trust.name_of(peer), entries, state)

    async def share_with_keepers(self, journal: str, tag: str) -> SharedJournal:
        """Make the fleet members with `tag` keepers, which store and forward `journal`.

        Raises:
            JournalError, Malformed: the journal name or tag is invalid.
            BadRequest: this node is not in a fleet.
            Denied: the journal is configured as local.
        """
        rights = [f"{act}:{check_name(journal)}" for act in ("journal", "keeper")]
        self._check_not_local(journal)
        fleet = self._own_fleet()
        tags = sorted(check_tags([tag]))
        policy = self.keepers.policy
        kept = {name for name in policy.journals() if tag in policy.tags(name)}
        check_room(journal, kept, f"@{tag}")  # even if this node has met no keeper yet
        self._check_room(journal, self.trust.tagged(tag))
        self.trust.add(str(fleet.did), tags=tags, allow=rights)
        self.keepers.reset(journal)
        names = ["self"] if self.keepers.policy.keeps(journal) else []
        names += sorted(keeper.name for keeper in await self.keepers.others(journal))
        entries = JournalView(self.database).counts(journal)["entries"]
        return SharedJournal(journal, f"@{tag}", entries, "kept", tuple(names))

    def unshare_with_keepers(self, journal: str, tag: str) -> str:
        """Undo `share_with_keepers`, and return a message for the user. Raises NotFound."""
        fleet = self._own_fleet()
        line = fleet.line(tag)
        keeps = Right("keeper", journal)
        self.trust.remove_tag(str(fleet.did), tag, f"journal:{journal}")
        if line is not None and keeps in line.rights:
            self.trust.remove_tag(str(fleet.did), tag, str(keeps))
        return f"@{tag} gets no more entries of {journal!r}, and keeps those that it has"

    def _own_fleet(self) -> Fleet:
        own = self.trust.members.own
        fleet = self.trust.store.fleets.get(own.fleet) if own else None
        if fleet is None:
            why = "this node is not in a fleet, so it cannot share a journal with a tag"
            raise BadRequest(why, hint="akshi-node join")
        return fleet

    def _check_room(self, journal: str, peers: Iterable[bytes]) -> None:
        for peer in peers:
            shared = self.mesh.journals.sharing.permitted(peer)
            check_room(journal, shared, self.trust.name_of(peer))

    def _check_not_local(self, journal: str) -> None:
        if self.scopes().get(journal) == "local":
            why = (
                f"cannot share: runtime.toml keeps the journal {journal!r} on this node: scope = "
                '"local"'
            )
            raise Denied(why, hint="akshi-node reload")

    async def accept(
        self,
        journal: str,
        who: str | None,
        *,
        index: bool = True,
        all_writers: bool = False,
        files: str | None = None,
        old_rulings: int = 0,
        keep_erased: bool = False,
    ) -> SharedJournal:
        """Accept the offer from the peer `who` to share `journal` in both directions.

        `files` and a false `index` become the journal's settings before any entry arrives.
        `all_writers` lets the peer relay anyone's entries, even if the journal is already shared.
        If the peer offers to be the upstream, `old_rulings` is how many of its earlier rulings the
        owner has agreed to, and `keep_erased` withholds `destroyer:NAME`.

        Raises:
            NotFound: no matching offer from a connected peer exists.
            BadRequest: several peers offer the journal, and `who` is None.
            Denied: the peer is not trusted, or the journal is configured as local, belongs to an
                agent, or already has entries here.
        """
        engine = self.mesh.journals
        peer = self._offerer(journal, who, all_writers=all_writers)
        name = self.trust.name_of(peer)
        is_offer = journal in engine.peers.offers_of(peer)
        if is_offer and (why := self.why_private(journal)):
            is_for_devices = (
                self.trust.is_own_device(peer)
                and journal in engine.peers.offered_to_devices()[peer]
            )
            raise Denied(
                f"cannot accept the offer: the journal {journal!r} {why}, and {name} would read it",
                hint=f"akshi-node journal share {journal} --devices"
                if is_for_devices
                else f"akshi-node journal share {journal} --with {name}",
            )
        if self.old_rulings(journal, peer) > old_rulings:
            raise Denied(
                f"cannot follow {name}: its earlier erasures or removals would count here",
                hint=f"to review them: akshi-node journal accept {journal} --from {name}",
            )
        settings: dict[str, str | bool] = {} if index else {"index": False}
        if files:
            settings["files"] = files
        if settings:
            self._check_not_local(journal)
            await self.write_settings(journal, settings)
            # Check again after the wait.
            return await self.accept(
                journal,
                str(Did(peer)),
                all_writers=all_writers,
                old_rulings=old_rulings,
                keep_erased=keep_erased,
            )
        # `--all-writers` for a shared journal must not grant more because the peer has set a mark.
        if (is_offer or not all_writers) and is_handed_over(self.trust, engine, journal, peer):
            return self._take_over(journal, peer)
        if is_offer:
            self.share(journal, str(Did(peer)), leads=False)
        if all_writers:
            give_right(self.trust, peer, Right("writers", journal))
            with self.mesh.transaction():  # this ends `journal acknowledge --other-writers`
                engine.store.differences.set_own_writers_only(journal, is_set=False)
                self.mesh.after_commit(engine.update_terms())
        note = self._accept_terms(journal, peer, keep_erased=keep_erased)
        return replace(self._shared(journal, peer), all_writers=all_writers, note=note)

    def _take_over(self, journal: str, peer: bytes) -> SharedJournal:
        """Become the upstream of the journal's old top. See `handover.py`."""
        name = self.trust.name_of(peer)
        if upstream := self.trust.store.upstream_of(journal):
            above = self.trust.name_of(upstream)
            raise Denied(f"could not take {journal!r} over from {name}: it follows {above} here")
        self.check_sharing(journal, str(Did(peer)))
        # These must precede `share`, or the peer's first rulings would be judged as an equal's.
        for act in ("downstream", "eraser"):
            give_right(self.trust, peer, Right(act, journal))
        shared = self.share(journal, str(Did(peer)), leads=False)
        note = (
            f"this node is now the top of {journal!r}; {name} sends the entries of all writers, "
            "its erasures and removals count here, and it can erase any record"
        )
        return replace(shared, note=note)

    def _accept_terms(self, journal: str, peer: bytes, *, keep_erased: bool) -> str:
        """Adopt the terms of `peer`, and return what the owner has thereby consented to."""
        name = self.trust.name_of(peer)
        follows = self.positions.may_follow(journal, peer)
        notes = [f"{journal!r} follows {name}, {UPSTREAM_MAY}"] if follows else []
        if follows and not keep_erased:
            notes.append(
                "its erasures also destroy this node's own entries after the undo time, for at "
                f"most {DAILY_MAX} records a day; to decline: akshi-node trust remove {name} "
                f"--right destroyer:{journal}"
            )
        note = self.adopt_terms(
            journal, peer, follows=follows, own_writers=False, keep_erased=keep_erased
        )
        return "; ".join(filter(None, [*notes, note]))

    def offers(self, peer: bytes) -> list[JournalOffer]:
        """Return what `peer` offers, including the declined offers."""
        hidden = declined.of_peer(self.database, peer)
        view = JournalView(self.database)
        return [
            JournalOffer(
                journal,
                view.counts(journal)["entries"],
                is_of_agent=self.has_agent(journal),
                would_follow=self.positions.may_follow(journal, peer),
                is_declined=journal in hidden,
                would_lead=self.positions.may_lead(journal, peer),
                is_read_only=Mark.READ_ONLY in self.positions.marks(journal, peer),
            )
            for journal in self.mesh.journals.peers.offers_of(peer)
        ]

    def open_offers(self, peer: bytes) -> list[str]:
        """Return the journals that `peer` offers, and that the owner has yet to decide about."""
        offered = self.mesh.journals.peers.offers_of(peer)
        return sorted(set(offered) - declined.of_peer(self.database, peer)) if offered else []

    def read_only_offers(self, peer: bytes) -> list[str]:
        """Return the open offers under which `peer` would refuse this node's entries."""
        marks = self.positions.marks
        return [name for name in self.open_offers(peer) if Mark.READ_ONLY in marks(name, peer)]

    def decline(self, journal: str, who: str | None) -> str:
        """Stop asking the owner about an offer, and return a message. Raises like `accept`."""
        wanted = None if who is None else self.trust.find(who)
        peer = choose_peer(
            self.trust, self.mesh, journal, wanted, all_writers=False, verb="decline"
        )
        declined.add(self.database, peer, journal)
        return f"declined {journal!r} from {self.trust.name_of(peer)}; you can still accept it"

    def _offerer(self, journal: str, who: str | None, *, all_writers: bool) -> bytes:
        def has_new_terms(peer: bytes) -> bool:
            if is_handed_over(self.trust, self.mesh.journals, journal, peer):
                return True
            accepted = self.mesh.journals.store.differences.accepted_read_only(journal)
            is_demoted = Mark.READ_ONLY in self.positions.marks(journal, peer)
            return self.positions.may_follow(journal, peer) or (is_demoted and peer not in accepted)

        wanted = None if who is None else self.trust.find(who)
        return choose_peer(
            self.trust,
            self.mesh,
            check_name(journal),
            wanted,
            all_writers=all_writers,
            has_new_terms=has_new_terms,
        )

    def new_upstream(self, journal: str, who: str | None, *, all_writers: bool) -> bytes | None:
        """Return the peer that `accept` would make the upstream, if any. Raises like `accept`."""
        peer = self._offerer(journal, who, all_writers=all_writers)
        return peer if self.positions.may_follow(journal, peer) else None

    def old_rulings(self, journal: str, peer: bytes) -> int:
        """Count the stored rulings of `peer` that would count if it became the upstream."""
        if not self.positions.may_follow(journal, peer):
            return 0
        return len(waiting_rulings(self.mesh.journals, journal, peer))

    def adopt_terms(
        self, journal: str, peer: bytes, *, follows: bool, own_writers: bool, keep_erased: bool
    ) -> str:
        """See `JournalProvider`."""
        engine = self.mesh.journals
        if Mark.READ_ONLY in self.positions.marks(journal, peer):
            self.read_only.accept(peer, journal)
        follows = follows and self.positions.may_follow(journal, peer)
        is_thin = follows and self.is_metered() and not self.trust.covers(peer, "writers", journal)
        if own_writers or is_thin:  # before the position, which would fetch the other writers
            with self.mesh.transaction():
                engine.store.differences.set_own_writers_only(journal, is_set=True)
                self.mesh.after_commit(engine.update_terms())
        consent = Right("destroyer", journal)
        if keep_erased and self.trust.covers(peer, consent.act, journal):
            self.trust.replace(self.trust.store.without_right(peer, consent))
        if follows and not keep_erased:
            give_right(self.trust, peer, consent)
        if follows:
            give_right(self.trust, peer, Right("upstream", journal))
        if own_writers or not is_thin:
            return ""
        return (
            f"this node is metered, so it leaves out the other writers of {journal!r}; to get "
            f"them: akshi-node journal accept {journal} --all-writers"
        )

    def why_private(self, journal: str) -> str:
        """Return why sharing `journal` could expose private data, or "" if it would not."""
        if self.has_agent(journal):
            return "belongs to an agent here"
        has_entries = JournalView(self.database).counts(journal)["entries"]
        return "has entries here already" if has_entries else ""

    def unshare(self, journal: str, who: str) -> str:
        """Revoke a node's access to `journal`, and return a message for the user.

        Raises:
            TrustRefused: the node has no permission for exactly this journal.
            NotFound: no node is named `who`.
        """
        peer = None if self.trust.store.find_fleet(who) else self.trust.find(who)
        entry = self.trust.store.get(peer) if peer else None
        acts = ("writers", "eraser", "destroyer", *JOURNAL_ACTS, *POSITION_ACTS)
        held = [act for act in acts if entry and Right(act, journal) in entry.rights]
        is_device = (
            entry is not None
            and entry.approves
            and journal in self.trust.store.shared_with_devices()
        )
        if is_device and not held:
            raise Denied(
                f"could not unshare {journal!r} with only {who}: all your devices share it",
                hint=f"akshi-node journal unshare {journal} --devices",
            )
        for act in held or ["journal"]:  # without a permission, this raises the explanation
            self.trust.remove_right(who, f"{act}:{journal}")
        if is_device:
            return f"{who} still has access, because all your devices share {journal!r}"
        if peer and any(self.trust.covers(peer, act, journal) for act in JOURNAL_ACTS):
            return (
                f"{who} still has access through a broader permission: akshi-node trust show {who}"
            )
        note = f"{who} gets no more entries of {journal!r}, and keeps those that it has"
        if peer:
            declined.add(self.database, peer, journal)  # its own share would look like an offer
            note += still_relayed(self.trust, self.mesh, journal, peer)
        return note
