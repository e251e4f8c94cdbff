"""Connect to a journal's keepers when there is something to write or read.

    a member writes         ─▶ one keeper, until it has everything that this node wrote; again later
    a member reads          ─▶ one keeper, until this node has everything that it has
    a keeper's copy grows   ─▶ every other keeper, until they are in sync; also at startup

Keepers are the fleet members that store a journal for the others: those with a tag that has the
`keeper:NAME` permission. The sync engine transfers the entries. This module only opens the links
and polls until both sides are in sync.
"""

import hashlib
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from functools import lru_cache, partial
from itertools import count
from typing import TYPE_CHECKING, Final, NoReturn

import trio

from akshi_mesh.context.providers.mesh import Member
from akshi_mesh.context.trusted_nodes import TrustedNodes, as_grantee
from akshi_mesh.transport.demand import IDLE_S
from akshi_mesh.transport.errors import DialFailed
from identity.envelope import SKEW_MS
from identity.errors import AkshiError, IdentityError
from identity.keys import Did
from identity.membership import Membership
from identity.permissions import JOURNAL_ACTS, matches
from identity.trust import EVERY_MEMBER
from sandbox.formats.hints import run_on
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal
from sync.errors import StorageUnavailable
from sync.journal.members import open_any_time
from sync.journal.messages import LevelAsked, PolicyChanged
from sync.journal.view import JournalView
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.transport.links import Links
    from sync.engine import SyncEngine

KEEPERS_MAX: Final = 8  # keepers dialed per journal
OPENED_MAX: Final = 1_024  # cached verified memberships
READ_S: Final = 5.0  # the longest that a reader waits for a keeper
LEVEL_S: Final = 30.0  # sync timeout per keeper and round
ROUND_S: Final = 5.0  # between rounds; an open link still carries new entries immediately
PAUSE_MAX_S: Final = 60.0  # maximum backoff after a failed round
MEMBER_LIST_S: Final = 900.0  # cache lifetime of the keeper list, while any keeper responds
# A keeper may be lost or restored before it passes a member's entries on. So the member compares
# with a keeper again after this pause, which doubles while it writes nothing new.
RECHECK: Final = Backoff(3_600.0, 86_400.0)
ASK_FIRST_S: Final = 0.02  # initial interval for polling the sync state; it doubles
ASK_MAX_S: Final = 1.0


class JournalOutOfSync(AkshiError):
    """A journal could not be synced with a keeper, a fleet member that stores it for others.

    The message is shown to the owner.
    """


class KeeperPolicy:
    """Decides which fleet members may sync a journal, from the permissions of their tags.

    Implements the journal engine's `MemberPolicy`.

    Attributes:
        read_until: maps each journal that is being read to the time until which all of its entries
            should be fetched.
    """

    def __init__(self, trust: TrustedNodes, *, network: str) -> None:
        self._trust = trust
        self._open = lru_cache(OPENED_MAX)(partial(_opened, network=network))
        self.read_until: dict[str, float] = {}

    def chain_of(self, node: bytes) -> bytes:
        return self._trust.members.chain_of(node) if self._trust.store.fleets else b""

    def open(self, chain: bytes, node: bytes) -> Membership | None:
        fleets = self._trust.store.fleets
        membership = self._open(chain, node) if fleets else None
        return membership if membership and membership.fleet in fleets else None

    def is_revoked(self, membership: Membership) -> bool:
        trust = self._trust
        revoked = trust.members.revocations(membership.fleet)
        return any(map(trust.store.is_revoked, (membership.key, membership.registrar))) or (
            revoked is not None
            and revoked.revokes(
                membership.key,
                membership.invitation,
                membership.registrar,
                membership.appointment.issued_ms,
            )
        )

    def may_write(self, membership: Membership, journal: str) -> bool:
        trust = self._trust
        is_out = self.is_revoked(membership)
        latest = trust.members.last_of(membership.key)
        if latest is not None and latest.issued_ms > membership.issued_ms:
            return False  # an older membership must not restore a lost tag
        if is_out or not membership.issued_ms - SKEW_MS <= trust.now_ms() < membership.until_ms:
            return False
        lines = trust.store.fleets[membership.fleet].lines_for(membership.tags)
        return any(line.covers("journal", journal) for line in lines)

    def is_reader(self, membership: Membership, journal: str) -> bool:
        store = self._trust.store
        lines = store.fleets[membership.fleet].lines_for(membership.tags)
        entry = store.get(membership.key)
        rights = (entry.rights if entry else frozenset()).union(*(line.rights for line in lines))
        return {
            right.act
            for right in rights
            if right.act in JOURNAL_ACTS and matches(right.glob, journal)
        } == {"reader"}

    def is_keeper(self, peer: bytes, journal: str) -> bool:
        return bool(self._trust.store.fleets) and self._trust.covers(peer, "keeper", journal)

    def is_write_only(self, peer: bytes, journal: str) -> bool:
        return (
            self.is_keeper(peer, journal)
            and not self._trust.has_entry(peer)
            and not self.keeps(journal)
            and journal not in self.read_until
        )

    def journals(self) -> set[str]:
        """Return the journals that fleet members are assigned to store for others.

        These are the names in `keeper:` permissions, excluding wildcard patterns.
        """
        lines = (line for fleet in self._trust.store.fleets.values() for line in fleet.lines)
        rights = (right for line in lines for right in line.rights)
        return {right.glob for right in rights if right.act == "keeper" and "*" not in right.glob}

    def tags(self, journal: str) -> list[str]:
        """Return the tags of the fleet members that store `journal` for others (its keepers)."""
        lines = (line for fleet in self._trust.store.fleets.values() for line in fleet.lines)
        found = {line.tag for line in lines if line.covers("keeper", journal)}
        return sorted(found - {EVERY_MEMBER})

    def keeps(self, journal: str) -> bool:
        """Return whether this node is a keeper of `journal`, which stores it for the fleet."""
        own = self._trust.members.own
        fleet = own and self._trust.store.fleets.get(own.fleet)
        lines = fleet.lines_for(own.tags) if own and fleet else ()
        return any(line.covers("keeper", journal) for line in lines)


def _opened(chain: bytes, node: bytes, *, network: str) -> Membership | None:
    try:
        return open_any_time(chain, network=network, holder=node)
    except IdentityError:
        return None


@dataclass(eq=False, repr=False)
class Keepers:
    """Synchronizes journals with their keepers, the fleet members that store them for others.

    `members_with` returns the nodes with a tag.
    """

    policy: KeeperPolicy
    _: KW_ONLY
    mesh: SyncEngine
    links: Links
    database: Database
    trust: TrustedNodes
    members_with: Callable[[str], Awaitable[Sequence[Member]]]  # returns the nodes with a tag
    require_registrar: Callable[[str], None] = lambda _: None  # see `MemberFinder`

    def __post_init__(self) -> None:
        self._changed = Signal()
        self._wakes: dict[str, Signal] = {}  # one per running `_serve` task
        self._redialed: set[str] = set()  # journals with files that no keeper has
        self._growths = Counter[str]()
        self._synced_at: dict[tuple[str, bytes], int] = {}  # `_growths` at the last sync
        self._failed: set[bytes] = set()  # keepers that are tried last
        # Maps each tag to (fetch time, members).
        self._member_lists: dict[str, tuple[float, Sequence[Member]]] = {}
        self._errors: dict[str, JournalOutOfSync] = {}

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Sync each journal with the fleet members that store it for others, until cancelled."""
        task_status.started()
        reading = self.policy.read_until
        async with trio.open_nursery() as nursery:
            while True:
                self._changed.clear()
                for journal in self.policy.journals() - self._wakes.keys():
                    self._wakes[journal] = Signal()
                    nursery.start_soon(self._serve, journal)
                with trio.move_on_at(min(reading.values(), default=math.inf)):
                    await self._changed.wait()
                for journal in [name for name in reading if reading[name] <= trio.current_time()]:
                    del reading[journal]
                    self._tell_peers()
        raise AssertionError("unreachable: the nursery ends only by raising")

    def trust_changed(self) -> None:
        self._changed.notify()
        for wake in self._wakes.values():
            wake.notify()

    def grew(self, journal: str) -> None:
        if journal in self._wakes:
            self._growths[journal] += 1
            self._wakes[journal].notify()

    def redial(self, journal: str) -> None:
        """Link to a keeper even if it has all entries, so that it can fetch their files."""
        self._redialed.add(journal)
        self.grew(journal)

    async def fetch(self, journal: str) -> JournalOutOfSync | None:
        """Sync `journal` from a fleet member that stores it. Return the error if that failed."""
        if not self.policy.tags(journal) or self.policy.keeps(journal):
            return None
        is_new = journal not in self.policy.read_until
        self.policy.read_until[journal] = trio.current_time() + IDLE_S
        if is_new:
            self._changed.notify()
            self._tell_peers()
        with trio.move_on_after(READ_S):
            try:
                await self._sync_with_any(journal, self._sync_with)
            except JournalOutOfSync as error:
                return error
            return None
        return JournalOutOfSync(
            f"the keeper did not send all entries within {READ_S:g} s; read again later"
        )

    def warnings(self) -> Iterator[str]:
        """Yield a warning for each journal that cannot be synced to the members that store it."""
        for journal, error in sorted(self._errors.items()):
            remedy = f"; {error.hint}" if error.hint else ""
            yield f"entries of the journal {journal!r} are not synced yet: {error}{remedy}"

    async def others(self, journal: str) -> list[Member]:
        """Return the other fleet members that store `journal`, in the order in which to try them.

        Members whose last sync failed come last. Otherwise, connected members come first.
        """
        found: dict[bytes, Member] = {}
        for tag in self.policy.tags(journal):
            for key in self.trust.tagged(tag):
                found[key] = Member(key, self.trust.name_of(key), self.trust.tags_of(key))
            found |= {member.key: member for member in await self._member_list(tag)}
        found.pop(self.mesh.me, None)
        linked = self.mesh.journals.peers.announced()

        def rank(keeper: Member) -> tuple[bool, bool, bytes]:
            # The hash spreads the members evenly over the keepers.
            spread = hashlib.sha256(self.mesh.me + keeper.key).digest()
            return keeper.key in self._failed, keeper.key not in linked, spread

        return sorted(found.values(), key=rank)

    def reset(self, journal: str) -> None:
        """Discard cached members and sync progress after the owner changes who stores `journal`."""
        self._member_lists.clear()
        with self.database.transaction():
            self.database.execute("DELETE FROM journal_handed_over WHERE journal = ?", (journal,))
        self.trust_changed()

    async def _member_list(self, tag: str) -> Sequence[Member]:
        """Return the fleet members with `tag`.

        The list is cached, because thousands of nodes may query the same registrar for it.
        """
        asked_at, members = self._member_lists.get(tag, (-math.inf, ()))
        has_failed = all(
            member.key in self._failed or member.key == self.mesh.me for member in members
        )
        age_s_max = PAUSE_MAX_S if has_failed else MEMBER_LIST_S
        if not members or trio.current_time() - asked_at >= age_s_max:
            members = await self.members_with(tag)
            self._member_lists[tag] = trio.current_time(), members
        return members

    async def _serve(self, journal: str) -> None:
        backoff = Backoff(ASK_MAX_S, PAUSE_MAX_S)
        failures = 0
        while journal in self.policy.journals():
            wake = self._wakes[journal].watch()
            try:
                is_keeper = self.policy.keeps(journal)
                has_linked = await (self._converge if is_keeper else self._hand_over)(journal)
            except (JournalOutOfSync, StorageUnavailable) as error:
                self._errors[journal] = JournalOutOfSync(str(error), hint=error.hint)
                failures += 1
                pause_s = backoff.pause_s(failures)
                # An offline keeper must not delay syncing with the others.
                await trio.sleep(min(pause_s, ROUND_S))
                with trio.move_on_after(max(0.0, pause_s - ROUND_S)):
                    await wake.wait()
            else:
                self._errors.pop(journal, None)
                failures = 0
                await trio.sleep(ROUND_S if has_linked else 0)
                await self._idle(journal, wake)
        self._errors.pop(journal, None)
        del self._wakes[journal]

    async def _idle(self, journal: str, wake: trio.Event) -> None:
        """Wait for `wake`, and meanwhile make sure that a keeper still has this node's entries."""
        checks = 1
        while True:
            with trio.move_on_after(RECHECK.pause_s(checks)):
                await wake.wait()
                return
            written = JournalView(self.database).written_by(journal, self.mesh.me)
            if written and not self.policy.keeps(journal):
                with suppress(JournalOutOfSync):  # try again after the same pause
                    await self._sync_with_any(journal, self._sync_with)
                    checks += 1

    async def _hand_over(self, journal: str) -> bool:
        """Send this node's new entries to a fleet member that stores `journal`.

        Return False if there were no new entries.
        """
        written = JournalView(self.database).written_by(journal, self.mesh.me)
        sql = "SELECT entries FROM journal_handed_over WHERE journal = ?"
        handed_over = self.database.value(sql, (journal,)) or 0
        if written == handed_over and journal not in self._redialed:
            return False
        await self._sync_with_any(journal, self._sync_with)
        self._redialed.discard(journal)
        with self.database.transaction():
            sql = "INSERT OR REPLACE INTO journal_handed_over VALUES (?, ?)"
            self.database.execute(sql, (journal, written))
        return True

    async def _converge(self, journal: str) -> bool:
        """Sync `journal` with all other members that store it; False if already in sync."""
        growths = self._growths[journal]
        errors = list[JournalOutOfSync]()
        others = (await self.others(journal))[:KEEPERS_MAX]
        behind = [other for other in others if self._synced_at.get((journal, other.key)) != growths]

        async def level(keeper: Member) -> None:
            try:
                await self._sync_with(journal, keeper)
            except JournalOutOfSync as error:
                errors.append(error)
            else:
                self._synced_at[journal, keeper.key] = growths

        async with trio.open_nursery() as nursery:
            for keeper in behind:
                nursery.start_soon(level, keeper)
        if errors:
            raise errors[0]
        return bool(behind)

    async def _sync_with_any(
        self, journal: str, sync: Callable[[str, Member], Awaitable[None]]
    ) -> None:
        tags = " or ".join(self.policy.tags(journal))
        why = JournalOutOfSync(f"no member has the tag {tags}", hint="akshi-node fleet members")
        for number, keeper in enumerate((await self.others(journal))[:KEEPERS_MAX]):
            try:
                return await sync(journal, keeper)
            except JournalOutOfSync as error:
                # A connected keeper's error is more useful.
                if number == 0 or self.links.is_linked(keeper.key):
                    why = error
        raise why

    async def _sync_with(self, journal: str, keeper: Member) -> None:
        """Return once `keeper` and this node have the same entries, or raise JournalOutOfSync."""
        key = keeper.key
        journals = self.mesh.journals
        backoff = Backoff(ASK_FIRST_S, ASK_MAX_S, jitter=0)
        self._failed.add(key)  # stays set if the caller cancels
        with trio.move_on_after(LEVEL_S):
            for pause_s in map(backoff.pause_s, count(1)):
                try:
                    await self.links.reach(key)
                    self.mesh.handle_journal_event(LevelAsked(key))
                except (DialFailed, StorageUnavailable) as failure:
                    why = f"no link to the keeper {keeper.name}: {failure}"
                    raise JournalOutOfSync(why, hint=failure.hint) from failure
                if journals.peers.offered(journal).get(key):
                    self._failed.discard(key)
                await trio.sleep(pause_s)
                if journals.peers.is_level(key, journal):
                    self._failed.discard(key)
                    return
                if pause_s == ASK_MAX_S and not journals.peers.offered(journal).get(key, True):
                    raise self._not_shared(journal, keeper)
        self._failed.add(key)
        why = f"the keeper {keeper.name} did not accept all entries"
        raise JournalOutOfSync(why, hint=f"{run_on(keeper.name)} akshi-node status")

    def _not_shared(self, journal: str, keeper: Member) -> JournalOutOfSync:
        command = f"trust add {as_grantee(self.trust, Did(self.mesh.me))} --allow journal:{journal}"
        if self.policy.keeps(journal):
            command = f"journal share {journal} --with @{self.policy.tags(journal)[0]}"
        why = f"the keeper {keeper.name} does not share the journal with this node"
        return JournalOutOfSync(why, hint=f"{run_on(keeper.name)} akshi-node {command}")

    def _tell_peers(self) -> None:
        with suppress(StorageUnavailable):  # peers then get the update when they reconnect
            self.mesh.handle_journal_event(PolicyChanged())
