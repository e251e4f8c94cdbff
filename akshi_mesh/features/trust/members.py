"""Store this node's fleet membership, other nodes' memberships, and revocation lists.

Each member is a row that is loaded on demand. Members therefore cost nothing until they connect,
and nothing iterates over all of them. A row is kept after its membership expires, to provide a name
for old tasks and journal entries.

A copy of each revocation list is stored beside the trust file. The trust file admits a whole fleet,
so without the copy, losing the database would readmit the fleet's revoked members.
"""

import hashlib
import math
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import KW_ONLY, dataclass
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import structlog

from akshi_mesh.context.trusted_nodes import KnownMember
from identity.errors import Expired, IdentityError, TrustRefused
from identity.files import replace_file
from identity.keys import Did
from identity.membership import (
    Membership,
    RevocationList,
    fleet_of,
    open_membership,
    open_revocations,
)
from identity.trust import Fleet
from sync.errors import StorageUnavailable
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.features.trust.manager import TrustManager

log = structlog.get_logger()

TABLES: Final = (
    """
    CREATE TABLE IF NOT EXISTS members (
        key BLOB NOT NULL UNIQUE,
        fleet BLOB NOT NULL,
        name TEXT NOT NULL,
        tags TEXT NOT NULL,
        invitation BLOB NOT NULL,
        issued_ms INTEGER NOT NULL,
        until_ms INTEGER NOT NULL,
        registrar BLOB NOT NULL,
        appointed_ms INTEGER NOT NULL,
        share INTEGER NOT NULL,
        chain BLOB NOT NULL
    ) STRICT
    """,
    "CREATE INDEX IF NOT EXISTS members_name ON members (fleet, name, issued_ms)",
    "CREATE INDEX IF NOT EXISTS members_invitation ON members (invitation)",
    "CREATE INDEX IF NOT EXISTS members_end ON members (until_ms)",
    """
    CREATE TABLE IF NOT EXISTS member_tags (
        tag TEXT NOT NULL,
        key BLOB NOT NULL,
        PRIMARY KEY (tag, key)
    ) STRICT, WITHOUT ROWID
    """,
    """
    CREATE TABLE IF NOT EXISTS fleet_papers (
        fleet BLOB PRIMARY KEY,  -- of a list of revocations; empty for this node's membership
        data BLOB NOT NULL
    ) STRICT
    """,
)
# All members of a fleet share the queue, disk and CPU quotas of this many peers.
SHARES: Final = 32
MEMBERS_MAX: Final = 100_000  # rows per fleet (100 MB); then expired ones are evicted
_DROPPED_AT_ONCE: Final = 256
_CACHED_MAX: Final = 8_192  # the cache is cleared at this size
_NAMED_MAX: Final = 3  # members named in a revocation list's audit record
_OWN: Final = b""
_LONG_AGO_MS: Final = 0  # verify stored lists as of this time, so that they never expire
_FAR_AHEAD_MS: Final = 1 << 62
_COLUMNS: Final = (
    "key, fleet, name, tags, invitation, issued_ms, until_ms, registrar, appointed_ms, share"
)
Facts = Sequence[tuple[str, str]]


@dataclass(eq=False, repr=False)
class MemberBook:
    """Verifies and stores fleet memberships and revocation lists, for a running or stopped node.

    Attributes:
        note: writes an audit record (code, key, fields), or raises StorageUnavailable.
        is_held: returns whether members wait for the owner, because revocations may be lost.
            Their memberships then count as expired.
        on_change: called with the keys whose membership was added, changed, expired or revoked.
        on_list: called with each new revocation list, after it has been applied.
    """

    database: Database  # missing tables mean that no members are known
    trust: TrustManager
    _: KW_ONLY
    me: Callable[[], bytes]
    network: Callable[[], str]
    note: Callable[[str, bytes, Facts], None]

    def __post_init__(self) -> None:
        self._cache: dict[bytes, KnownMember | None] = {}
        self._lists: dict[bytes, RevocationList | None] = {}
        self._counts: dict[bytes, int] = {}  # rows, by fleet
        self._swept_ms = self.trust.now_ms()
        self._next_end_ms: float | None = None  # None: not looked up
        self.is_held: Callable[[], bool] = lambda: False
        self.on_change: list[Callable[[Sequence[bytes]], None]] = []
        self.on_list: list[Callable[[RevocationList], None]] = []

    # --- this node --------------------------------------------------------------------------------

    @cached_property
    def own(self) -> Membership | None:
        """This node's fleet membership, even if it has expired or was revoked."""
        data = self._paper(_OWN)
        try:
            return self._open(data, self.me(), _FAR_AHEAD_MS, may_be_over=True) if data else None
        except IdentityError:  # the node's key or network changed since it joined
            return None

    def own_tags(self) -> frozenset[str]:
        own = self.own
        if own is None or not self._is_valid(_known(own, share=0)):
            return frozenset()
        return own.tags

    def join(self, chain: bytes, *, name: str | None = None) -> Membership:
        """Join a fleet with the membership certificate `chain`, and let its members connect.

        Raises:
            IdentityError: the chain is not valid for this node now, or `name` is taken.
            StorageUnavailable: it could not be stored.
        """
        joined = self._open(chain, self.me(), self.trust.now_ms())
        own = self.own
        store = self.trust.store
        fleet = store.fleets.get(joined.fleet)
        if name is None and (fleet is None or fleet.name is None):
            proposed = joined.appointment.name
            name = None if store.by_petname(proposed) or store.find_fleet(proposed) else proposed
        if fleet is None or name is not None:
            self.trust.replace(
                store.with_fleet(Fleet(joined.fleet, name, fleet.lines if fleet else ()))
            )
        if own is None or own.raw != chain:
            if not _is_renewal(joined, own):
                self.note("fleet-joined", joined.fleet, self._facts(joined))
            self._keep_paper(_OWN, chain)
            self.own = joined
            self._tell([joined.key])
        return joined

    def leave(self) -> None:
        """Delete this node's membership. The fleet stays in the trust file."""
        if (own := self.own) is not None:
            self.note("fleet-left", own.fleet, ())
            with self.database.transaction(fsync=True):
                self.database.execute("DELETE FROM fleet_papers WHERE fleet = ?", (_OWN,))
            self.own = None
            self._tell([own.key])

    # --- other members ----------------------------------------------------------------------------

    def get(self, key: bytes) -> KnownMember | None:
        """Return the member with this key, if its membership is valid now."""
        member = self.last_of(key)
        return member if member is not None and self._is_valid(member) else None

    def last_of(self, key: bytes) -> KnownMember | None:
        """Return the last membership that `key` presented, even if it is no longer valid."""
        if key not in self._cache:
            if len(self._cache) >= _CACHED_MAX:
                self._cache.clear()
            self._cache[key] = next(iter(self._members("WHERE key = ?", key)), None)
        return self._cache[key]

    def chain_of(self, key: bytes) -> bytes:
        rows = self._rows("SELECT chain FROM members WHERE key = ?", key)
        return bytes(rows[0][0]) if rows else b""

    def tagged(self, tag: str) -> list[bytes]:
        found = self._members("JOIN member_tags USING (key) WHERE tag = ?", tag)
        return [member.key for member in found if self._is_valid(member)]

    def named(self, fleet: bytes, name: str) -> KnownMember | None:
        """Return the member that most recently got this name, preferring valid memberships."""
        found = self._members("WHERE fleet = ? AND name = ? ORDER BY issued_ms DESC", fleet, name)
        return next(filter(self._is_valid, found), found[0] if found else None)

    def sponsor_of(self, key: bytes) -> bytes:
        """Return the ID of the resource quota that the node `key` is counted against.

        Each fleet has a fixed number of quotas, which its members share. A node that is not a fleet
        member has its own quota, whose ID is `key`.
        """
        member = self.last_of(key)
        if member is None:
            return key
        return hashlib.sha256(b"akshi share" + member.fleet + bytes([member.share])).digest()

    def why_not(self, key: bytes, chain: bytes) -> str | None:
        """Return why the certificate `chain` does not prove `key`'s fleet membership, or None.

        Nothing is stored.
        """
        try:
            self._check(key, chain)
        except IdentityError as refusal:
            return str(refusal)
        return None

    def take(self, key: bytes, chain: bytes) -> str | None:
        """Store the fleet membership certificate `chain` for `key`, unless a newer one is known.

        Return why the certificate was rejected or could not be stored, or None otherwise.
        """
        try:
            if (shown := self._check(key, chain)) is not None:
                self._keep(shown)
        except IdentityError as refusal:
            return str(refusal)
        except StorageUnavailable as error:  # it has no effect, and can be presented again
            log.error("store.trouble", why=str(error), hint=error.hint)
            return "this node cannot write to its disk"
        return None

    def listen(self, listener: Callable[[bytes], None]) -> None:
        def each(keys: Sequence[bytes]) -> None:
            for key in keys:
                listener(key)

        self.on_change.append(each)

    def sweep(self) -> None:
        """Notify listeners of memberships that have expired since the last call."""
        now_ms = self.trust.now_ms()
        if now_ms < self._swept_ms:  # the clock was ahead and has been corrected
            self._swept_ms = now_ms
            self._next_end_ms = None
        if self._next_end_ms is None:
            rows = self._rows(
                "SELECT min(until_ms) FROM members WHERE until_ms > ?", self._swept_ms
            )
            self._next_end_ms = (rows and rows[0][0]) or math.inf
        if now_ms >= self._next_end_ms:
            ended = self._keys("until_ms > ? AND until_ms <= ?", self._swept_ms, now_ms)
            self._next_end_ms = None
            self._tell(ended)
        if (own := self.own) is not None and self._swept_ms < own.until_ms <= now_ms:
            self._tell([own.key])
        self._swept_ms = now_ms

    def _check(self, key: bytes, chain: bytes) -> Membership | None:
        """Verify the certificate `chain`, and return the fleet membership that it proves.

        Return None if it is not newer than the stored one. Raises IdentityError.
        """
        if self.is_held():
            raise TrustRefused("fleet members wait until this node's owner confirms their access")
        known = self.get(key)
        if known is not None and chain == self.chain_of(key):
            return None
        fleet = fleet_of(chain)
        if fleet not in self.trust.store.fleets:  # before any signature is checked
            raise TrustRefused(f"the peer's fleet {Did(fleet)} is not trusted here")
        if key == self.me():
            raise TrustRefused("the peer presented the membership of this node itself")
        try:
            shown = self._open(chain, key, self.trust.now_ms())
        except Expired as expired:
            raise TrustRefused("the peer's fleet membership has ended") from expired
        if self._is_revoked(_known(shown, share=0)):
            raise TrustRefused("the peer's fleet membership was revoked")
        # Ignore older chains, so that a member cannot replay one to regain a tag.
        return None if known is not None and shown.issued_ms <= known.issued_ms else shown

    def _keep(self, shown: Membership) -> None:
        key = shown.key
        before = self.last_of(shown.key)
        is_new = before is None or before.fleet != shown.fleet
        share = before.share if before and not is_new else self._make_room(shown.fleet) % SHARES
        member = _known(shown, share=share)
        if not _is_renewal(shown, before):
            self.note("member-shown", key, self._facts(shown))
        row = (*member[:3], " ".join(sorted(member.tags)), *member[4:], shown.raw)
        with self._writing():
            self._delete([before] if before else [])
            marks = ", ".join("?" * len(row))
            self.database.execute(f"INSERT INTO members VALUES ({marks})", row)  # noqa: S608 - placeholders
            for tag in member.tags:
                self.database.execute("INSERT INTO member_tags VALUES (?, ?)", (tag, key))
        if is_new:
            self._counts[shown.fleet] += 1
        self._next_end_ms = None
        self._tell([key])

    def _count(self, fleet: bytes) -> int:
        if fleet not in self._counts:
            rows = self._rows("SELECT count(*) FROM members WHERE fleet = ?", fleet)
            self._counts[fleet] = rows[0][0] if rows else 0
        return self._counts[fleet]

    def _make_room(self, fleet: bytes) -> int:
        """Make room to store another member of `fleet`, and return how many are stored.

        At the limit, expired members are evicted. Raises TrustRefused if that does not free a slot.
        """
        if self._count(fleet) >= MEMBERS_MAX:
            ended = self._members(
                "INDEXED BY members_end WHERE until_ms <= ? AND fleet = ? LIMIT ?",
                self.trust.now_ms(),
                fleet,
                _DROPPED_AT_ONCE,
            )
            with self._writing():
                self._delete(ended)
            self._counts[fleet] -= len(ended)
        if self._counts[fleet] >= MEMBERS_MAX:
            raise TrustRefused(
                f"the limit of {MEMBERS_MAX:,} stored members of the peer's fleet has been reached"
            )
        return self._counts[fleet]

    def _delete(self, members: Iterable[KnownMember]) -> None:
        for member in members:
            self._cache.pop(member.key, None)
            self.database.execute("DELETE FROM members WHERE key = ?", (member.key,))
            for tag in member.tags:
                sql = "DELETE FROM member_tags WHERE tag = ? AND key = ?"
                self.database.execute(sql, (tag, member.key))

    def _is_valid(self, member: KnownMember) -> bool:
        is_current = member.until_ms > self.trust.now_ms() and not self.is_held()
        return (
            is_current and member.fleet in self.trust.store.fleets and not self._is_revoked(member)
        )

    # --- revocations ------------------------------------------------------------------------------

    def revocations(self, fleet: bytes) -> RevocationList | None:
        if fleet not in self._lists:
            found = []
            for data in filter(None, (self._paper(fleet), self._read_copy(fleet))):
                with suppress(IdentityError):  # from another network, like all that it revokes
                    found.append(
                        open_revocations(data, network=self.network(), now_ms=_LONG_AGO_MS)
                    )
            self._lists[fleet] = max(found, key=lambda revoked: revoked.rank, default=None)
        return self._lists[fleet]

    def is_revoked(self, key: bytes) -> bool:
        """Return whether `key`, or the last membership that it presented, is revoked."""
        own = self.own
        member = _known(own, share=0) if own and own.key == key else self.last_of(key)
        if member is not None:
            return self._is_revoked(member)
        lists = map(self.revocations, self.trust.store.fleets)
        return any(key in revoked.keys for revoked in lists if revoked is not None)

    def apply(self, data: bytes) -> bool:
        """Apply a revocation list. Return False if it is not newer, or its fleet is untrusted.

        If the list cannot be stored, it still applies until this process exits.

        Raises:
            IdentityError: the list is not signed by its fleet's registrar.
        """
        fleet = fleet_of(data)
        if fleet not in self.trust.store.fleets:
            return False
        before = self.revocations(fleet)
        if before is not None and before.raw == data:
            return False
        after = open_revocations(data, network=self.network(), now_ms=self.trust.now_ms())
        if before is not None and after.rank <= before.rank:
            return False
        self._lists[fleet] = after
        out = self._newly_out(before, after)
        self._write_copy(fleet, data)
        try:
            self._keep_paper(fleet, data)
            names = " ".join(map(self.trust.name_of, out[:_NAMED_MAX]))
            facts = (("number", str(after.number)), ("count", str(len(out))), ("names", names))
            self.note("members-revoked", fleet, facts)
        except StorageUnavailable as error:
            log.error("store.trouble", why=str(error), hint=error.hint)
        self._tell(out)
        for listener in self.on_list:
            listener(after)
        return True

    def _is_revoked(self, member: KnownMember) -> bool:
        if any(map(self.trust.store.is_revoked, (member.key, member.registrar))):
            return True
        return _voids(self.revocations(member.fleet), member)

    def _newly_out(self, before: RevocationList | None, after: RevocationList) -> list[bytes]:
        """Return the keys of the known fleet members that a revocation list newly revokes.

        `after` is the new list, and `before` is the list that it replaces.
        """
        found = set(after.keys - before.keys if before else after.keys)
        for invitation in after.invitations - before.invitations if before else after.invitations:
            found.update(self._keys("invitation = ?", invitation))
        if before is None or before.appointment.id != after.appointment.id:
            registrar = after.appointment.registrar
            found.update(self._keys("fleet = ? AND registrar != ?", after.fleet, registrar))
        members = [member for member in map(self.last_of, sorted(found)) if member is not None]
        if self.own is not None:
            members.append(_known(self.own, share=0))
        return [
            member.key
            for member in members
            if member.fleet == after.fleet and _voids(after, member) and not _voids(before, member)
        ]

    # --- storage ----------------------------------------------------------------------------------

    @cached_property
    def _has_tables(self) -> bool:
        return self.database.has_table("fleet_papers")

    def _writing(self, *, fsync: bool = False) -> AbstractContextManager[None]:
        if not self._has_tables:
            self.database.create(TABLES)
            self._has_tables = True
        return self.database.transaction(fsync=fsync)

    def _rows(self, sql: str, *params: object) -> Sequence[Sequence[Any]]:
        return self.database.rows(sql, params) if self._has_tables else ()

    def _members(self, rest: str, *params: object) -> list[KnownMember]:
        rows = self._rows(f"SELECT {_COLUMNS} FROM members {rest}", *params)  # noqa: S608 - trusted SQL
        return [KnownMember._make((*row[:3], frozenset(row[3].split()), *row[4:])) for row in rows]

    def _keys(self, condition: str, *params: object) -> list[bytes]:
        return [row[0] for row in self._rows(f"SELECT key FROM members WHERE {condition}", *params)]  # noqa: S608 - trusted SQL

    def _paper(self, fleet: bytes) -> bytes | None:
        rows = self._rows("SELECT data FROM fleet_papers WHERE fleet = ?", fleet)
        return rows[0][0] if rows else None

    def _keep_paper(self, fleet: bytes, data: bytes) -> None:
        with self._writing(fsync=True):
            self.database.execute(
                "INSERT OR REPLACE INTO fleet_papers VALUES (?, ?)", (fleet, data)
            )

    def _copy_path(self, fleet: bytes) -> Path:
        return self.trust.folder / f"fleet-{fleet.hex()}.cbor"

    def _read_copy(self, fleet: bytes) -> bytes | None:
        with suppress(OSError):
            return self._copy_path(fleet).read_bytes()
        return None

    def _write_copy(self, fleet: bytes, data: bytes) -> None:
        try:
            replace_file(self._copy_path(fleet), data)
        except OSError as error:  # the database still gets the list
            log.error("store.trouble", why=str(error), hint="akshi-node doctor")

    def _open(
        self, chain: bytes, key: bytes, now_ms: int, *, may_be_over: bool = False
    ) -> Membership:
        return open_membership(
            chain, network=self.network(), now_ms=now_ms, holder=key, may_be_over=may_be_over
        )

    def _facts(self, member: Membership) -> Facts:
        fleet = self.trust.store.fleets[member.fleet]
        return (
            ("name", fleet.name_of(member.name)),
            ("fleet", str(fleet.did)),
            ("tags", " ".join(sorted(member.tags))),
            ("invitation", member.invitation.hex()),
        )

    def _tell(self, keys: Sequence[bytes]) -> None:
        for key in keys:
            self._cache.pop(key, None)
        for listener in self.on_change if keys else ():
            listener(keys)


def _known(member: Membership, *, share: int) -> KnownMember:
    about = (
        member.key,
        member.fleet,
        member.name,
        member.tags,
        member.invitation,
        member.issued_ms,
        member.until_ms,
    )
    return KnownMember(*about, member.registrar, member.appointment.issued_ms, share)


def _is_renewal(new: Membership, old: Membership | KnownMember | None) -> bool:
    return old is not None and (new.fleet, new.name, new.tags) == (old.fleet, old.name, old.tags)


def _voids(revoked: RevocationList | None, member: KnownMember) -> bool:
    return revoked is not None and revoked.revokes(
        member.key, member.invitation, member.registrar, member.appointed_ms
    )
