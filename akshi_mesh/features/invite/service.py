"""Create invitations, admit nodes that prove their secrets, and join other nodes.

    inviting node                              joining node
      make: store the secret's public key        join: connect once, and prove the secret
      take: store who used it, then trust it     on the inviter's first record: trust it back

If either node crashes midway, the invitation stays bound to the node that used it, and repeating
`join` with it completes the exchange.
"""

import secrets
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext, suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Literal

import structlog

from akshi_mesh.api.errors import BadRequest, ControlError, Denied, NotFound, PeerSilent
from akshi_mesh.context.providers import Providers
from akshi_mesh.context.providers.owner import GroupJoined
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.invite.indirect_paths import Ways
from akshi_mesh.features.invite.invitation import (
    ADDRESSES_MAX,
    RIGHTS_MAX,
    VERSION_MAX,
    VERSION_WITHOUT_MOVE,
    WAYS_MAX,
    Invitation,
)
from akshi_mesh.features.invite.journal_rights import (
    JoinChoices,
    JoinedJournals,
    LearnedRights,
    invited_rights,
    without_old_positions,
    write_access,
)
from akshi_mesh.features.invite.operations import InvitationInfo, Joined, NewInvitation
from akshi_mesh.process.disk_reserve import DiskReserve
from akshi_mesh.process.machine_clock import settled
from akshi_mesh.storage.audit_log import AuditLog
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.broker_url import BrokerUrl, nats_only
from akshi_mesh.transport.errors import DialFailed, NoAddressAnswers, Unanswered
from akshi_mesh.transport.handshake import INVITATION_SECRET_BYTES, invitation_key
from akshi_mesh.transport.limits import THROUGH
from identity.errors import IdentityError
from identity.keys import Did
from identity.trust import CapRight, DailySpend, Right, Scope, Trusted, TrustStore
from sandbox.audit import AuditEvent
from sandbox.errors import AuditUnavailable
from sandbox.formats.hints import RunOn
from sandbox.rules.permissions import read_scope
from sync.errors import StorageUnavailable, StoreFull
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

log = structlog.get_logger()

_INVITATIONS = """
CREATE TABLE IF NOT EXISTS invitations (
    id BLOB PRIMARY KEY,
    peer BLOB,
    used_ms INTEGER,
    until_ms INTEGER,
    name TEXT,
    rights TEXT NOT NULL,
    caps TEXT NOT NULL
) STRICT, WITHOUT ROWID
"""
TABLES = (_INVITATIONS,)
LIFE_MS_MAX: Final = 7 * 24 * 3_600_000
KEPT_MS: Final = 30 * 24 * 3_600_000  # how long unused invitations are kept after expiry
OPEN_MAX: Final = 64
PREFIX_DIGITS_MIN: Final = 4
TO_AGREE: Final = "to review what the relay can see and agree to it: akshi-node join"
APPROVES: Final = "approves"  # stored among the capabilities of an own-device invitation
EQUAL: Final = "equal"  # likewise, on the side that passed --equal
MOVES: Final = "moves "  # likewise, followed by the key in hex of the only node that may use it


@dataclass(frozen=True, slots=True)
class _Stored:
    """An invitation stored in the database.

    If `until_ms` is None, `peer` issued the invitation and this node used it to join.
    """

    id: bytes
    peer: bytes | None
    used_ms: int | None
    until_ms: int | None
    name: str | None
    rights: str
    caps: str  # one per line: capabilities, the budget (starts with a digit), and the marks above

    @property
    def capabilities(self) -> list[str]:
        lines = [line for line in self.caps.splitlines() if not line.startswith(MOVES)]
        return [line for line in lines if not line[0].isdigit() and line not in (APPROVES, EQUAL)]

    @property
    def moved(self) -> bytes | None:
        lines = (line for line in self.caps.splitlines() if line.startswith(MOVES))
        return next((bytes.fromhex(line.removeprefix(MOVES)) for line in lines), None)

    @property
    def approves(self) -> bool:
        return APPROVES in self.caps.splitlines()

    @property
    def is_equal(self) -> bool:
        return self.approves or EQUAL in self.caps.splitlines()

    @property
    def spend(self) -> str | None:
        return next((line for line in self.caps.splitlines() if line[0].isdigit()), None)


def forget_peer(database: Database, peer: bytes, reserve: DiskReserve) -> None:
    """Delete the invitations that `peer` used, so that it cannot rejoin after being removed."""
    if not database.has_table("invitations"):
        return  # the database comes from a release without this table
    if not database.value("SELECT 1 FROM invitations WHERE peer = ?", (peer,)):
        return
    try:
        _delete(database, "peer", peer)
    except StoreFull:
        with reserve.lent():
            _delete(database, "peer", peer)


def withdraw_open(database: Database) -> None:
    """Delete unused invitations after a restore: they may have been used since the backup."""
    with database.transaction():
        database.execute(_INVITATIONS)
        database.execute("DELETE FROM invitations WHERE peer IS NULL")


def _delete(database: Database, column: str, value: bytes) -> None:
    with database.transaction(fsync=True):
        database.execute(f"DELETE FROM invitations WHERE {column} = ?", (value,))  # noqa: S608 - trusted SQL


@dataclass(eq=False, repr=False)
class InviteService:
    """Implements `invite` and `join`, and verifies invitations during handshakes.

    Attributes:
        audit: the audit log, in which each change is recorded before it is made.
        may_share: returns whether joining may share a journal without asking the owner.
        reached_at: returns the addresses at which other nodes reach this one.
        dial_once: connects once to a possibly untrusted node; see `Dialer.dial_once`.
        draw: returns random bytes.
        is_removed: returns whether a ruling has removed a key from a journal's tree.
        providers: used to check and join a device group, if an invitation is for one.
    """

    database: Database
    trust: TrustedNodes
    audit: AuditLog
    _: KW_ONLY
    me: bytes
    network: str
    may_share: Callable[[str], bool]
    reached_at: Callable[[], tuple[Address, ...]]
    dial_once: Callable[..., Awaitable[str]]
    draw: Callable[[int], bytes]
    ways: Ways | None = None
    joined_journals: JoinedJournals | None = None
    is_removed: Callable[[bytes], bool] = lambda _key: False
    providers: Providers = field(default_factory=Providers)

    def __post_init__(self) -> None:
        self.database.create(TABLES)
        self._secrets: dict[bytes, bytes] = {}  # by inviting node, while this node joins it

    # --- for handshakes ---------------------------------------------------------------------------

    def secret_for(self, peer: bytes) -> bytes:
        return self._secrets.get(peer, b"")

    def expects(self, peer: bytes) -> bool:
        """Return whether to let the untrusted `peer` connect, because it may present an invitation.

        This is True if any valid invitation is still unused, or was used by `peer`, which may be
        retrying.
        """
        found = self._rows(
            "WHERE until_ms > ? AND IFNULL(peer, ?2) = ?2", self.trust.now_ms(), peer
        )
        return not all(map(self._is_over, found))

    def why_not(self, peer: bytes, invitation: bytes) -> str | None:
        store = self.trust.store
        known = store.get(peer)
        if known is not None and store.lookup(peer, self.trust.now_ms()) is None:
            return "the trust in it has ended"
        found = self._rows("WHERE id = ? AND until_ms IS NOT NULL", invitation)
        if not found:
            return "its invitation is not known here, or was withdrawn"
        (stored,) = found
        if stored.peer not in (None, peer):
            return f"its invitation was used before, by {Did(stored.peer or b'')}"
        if self._is_over(stored):
            return "its invitation has expired"
        if self.is_removed(peer):
            return "its key was removed with --undo-after; it needs a new home with a new key"
        if stored.moved and (why := self._why_not_move(peer, stored)):
            return why
        if known is not None and stored.peer is None and _would_combine(known, stored):
            return (
                "it is trusted already, and an agent would get capabilities that neither this trust"
                f" nor the invitation allows for it; to decide: akshi-node trust show {Did(peer)}"
            )
        try:
            self.trust.check(store.add(peer))
        except IdentityError as refusal:  # such as a revoked key, or a removed device
            return str(refusal)
        return None

    def _why_not_move(self, peer: bytes, stored: _Stored) -> str | None:
        if peer != stored.moved:
            return "its invitation moves another node"
        # The tree may have changed since the invitation was made, or since it was first used.
        granted = set(map(Right.parse, stored.rights.split()))
        try:
            self.providers.journal.moves.check_arrival(peer, write_access(granted))
        except ControlError as refusal:
            return str(refusal)
        return None

    def take(self, peer: bytes, invitation: bytes) -> None:
        """Redeem `invitation` by trusting `peer`, unless it is no longer valid for that peer.

        The invitation is bound to `peer` first. After a crash at that point, no other node can use
        it, and `peer` can retry.
        """
        did = str(Did(peer))
        why = self.why_not(peer, invitation)
        if why is not None:
            log.warning("invitation.refused", did=did, why=why)
            return
        (stored,) = self._rows("WHERE id = ?", invitation)
        known = self.trust.store.get(peer)
        if known is not None and stored.peer == peer:
            return  # a retry: the peer missed our confirmation
        name = None if known and known.petname else stored.name
        if name is not None and self.trust.store.by_petname(name) is not None:
            name = None  # another node has taken the name since
        rights = without_old_positions(
            map(Right.parse, stored.rights.split()), None if stored.moved else known
        )
        try:
            if stored.peer is None:
                self._note("invitation-used", peer, invitation)
                with self.database.transaction(fsync=True):
                    self.database.execute(
                        "UPDATE invitations SET peer = ?, used_ms = ? WHERE id = ?",
                        (peer, self.trust.now_ms(), invitation),
                    )
            self.trust.add(
                did,
                name=name,
                allow=list(map(str, rights)),
                caps=stored.capabilities,
                spend=stored.spend,
                approves=stored.approves,
                is_invited=not self.trust.is_trusted(peer),
            )
        except IdentityError as refusal:
            log.warning("invitation.refused", did=did, why=str(refusal))
        except (StorageUnavailable, AuditUnavailable) as error:
            log.error("store.trouble", why=str(error), hint="akshi-node doctor")
        else:
            undo = f"akshi-node invite remove {_short(invitation)}"
            log.info("invitation.used", did=did, name=name or "", rights=stored.rights, hint=undo)

    # --- for the operator -------------------------------------------------------------------------

    async def wait_for_new_brokers(self) -> None:
        """Wait for newly added brokers to connect, so that an invitation works immediately."""
        if self.ways is not None:
            await self.ways.node.links.brokers.wait_for_attempt()

    async def use_relay(self, text: str) -> None:
        """Use an iroh relay from now on. Raises BadRequest, or Denied if it does not answer."""
        url = BrokerUrl.parse(text)
        if not url.is_iroh or self.ways is None:
            raise BadRequest(f"{url} is not an iroh relay: expected iroh://HOST")
        await self.ways.add_relay(url)

    def make(
        self,
        *,
        name: str | None,
        allow: Sequence[str],
        caps: Sequence[str],
        addresses: Sequence[str],
        until_ms: int,
        spend: str | None = None,
        direct: bool = False,
        approves: bool = False,
        group: str | None = None,
        read_only: Sequence[str] = (),
        all_writers: bool = False,
        equal: bool = False,
        inherit: bool = False,
        move: str | None = None,
    ) -> NewInvitation:
        """Create an invitation, storing only its public key.

        Raises:
            BadRequest: the expiry is invalid, or permissions conflict or exceed a limit.
            Denied: this node is not reachable, or too many invitations are open.
            IdentityError: the name is taken, or a permission or capability is malformed.
        """
        now_ms = self.trust.now_ms()
        if not now_ms < until_ms <= now_ms + LIFE_MS_MAX:
            raise BadRequest("an invitation is valid for at most 7 days", hint="--expires 7d")
        at = tuple(map(Address.parse, addresses)) or self.reached_at()
        brokers, neighbours = self._other_ways(at, direct=direct)
        writable = self.trust.store.shared_with_devices() if approves else ()
        equal = equal or approves or bool(group)
        rights, granted = invited_rights(
            allow, read_only, all_writers=all_writers, writable=writable, equal=equal
        )
        if len(rights) > RIGHTS_MAX or len(at) > ADDRESSES_MAX:
            raise BadRequest(
                f"an invitation can have at most {RIGHTS_MAX} permissions and "
                f"{ADDRESSES_MAX} addresses"
            )
        moved, moves = self._plan_move(move, granted, is_equal=equal) if move else ("", ())
        scope = read_scope(caps, spend, self.trust.store)
        group_id = Did.parse(group).public_key if group else b""
        secret = self.draw(INVITATION_SECRET_BYTES)
        key = invitation_key(secret).public_key
        new_name = None if self._is_name_of_moved(name, moved) else name
        self.trust.store.add(key, petname=new_name, rights=granted, caps=scope.caps)  # a dry run
        if not (inherit or group):  # a new own device is meant to take its predecessor's place
            self.trust.refuse_inherited_rules(name)
        self._make_room(now_ms)
        self._note("invitation-made", None, key, rights=granted)
        given = filter(
            None, (*scope.caps, scope.spend, approves and APPROVES, equal and EQUAL, moved)
        )
        lines = "\n".join(sorted(map(str, given)))
        self._keep(_Stored(key, None, None, until_ms, name, " ".join(map(str, granted)), lines))
        invitation = Invitation(self.me, secret, self.network, at, rights, brokers, neighbours)
        version = VERSION_MAX if moves else VERSION_WITHOUT_MOVE
        invitation = replace(invitation, version=version, group=group_id, moves=moves)
        return self._describe(invitation, key, until_ms)

    def _plan_move(
        self, who: str, granted: Sequence[Right], *, is_equal: bool
    ) -> tuple[str, tuple[str, ...]]:
        """Return the line that ties an invitation to `who`, and the journals in which it moves."""
        if is_equal:
            raise BadRequest("--move contradicts --equal and --own-device", hint="pass only one")
        moves = self.providers.journal.moves
        node = moves.find(who)
        journals = moves.check_arrival(node, write_access(granted))
        if not journals:
            raise BadRequest(
                f"could not move {who[:80]}: the invitation names no journal in which it follows "
                "another node",
                hint="add --allow journal:NAME or --read-only NAME",
            )
        return MOVES + node.hex(), tuple(journals)

    def _is_name_of_moved(self, name: str | None, moved: str) -> bool:
        holder = self.trust.store.by_petname(name) if name else None
        return holder is not None and moved == MOVES + holder.public_key.hex()

    def _describe(self, invitation: Invitation, key: bytes, until_ms: int) -> NewInvitation:
        brokers = invitation.brokers
        neighbours = invitation.neighbours
        places = (*invitation.addresses, *(url.address for url in brokers))
        return NewInvitation(
            id=key.hex(),
            line=str(invitation),
            addresses=tuple(map(str, invitation.addresses)),
            until_ms=until_ms,
            is_local=not neighbours and all(place.is_local for place in places),
            through=tuple(map(str, brokers or neighbours)),
            is_private=not neighbours and all(place.is_private for place in places),
            relay_errors=self.ways.relay_errors(brokers) if self.ways else (),
        )

    def _other_ways(
        self, addresses: Sequence[Address], *, direct: bool
    ) -> tuple[tuple[BrokerUrl, ...], tuple[Did, ...]]:
        """Choose the brokers and relaying peers through which an invited node can reach this one.

        With `direct` there are none.
        """
        ways = None if direct else self.ways
        brokers = ways.brokers() if ways else ()
        if relays := [url for url in brokers if url.is_iroh]:  # always include the newest relay
            brokers = (*nats_only(brokers)[: WAYS_MAX - 1], *reversed(relays))
        brokers = brokers[:WAYS_MAX]
        if not all(address.is_local for address in (*addresses, *(url.address for url in brokers))):
            # The invitation is for another machine, where a loopback broker is meaningless.
            brokers = tuple(url for url in brokers if not url.address.is_local)
        if addresses or brokers:
            return brokers, ()
        if neighbours := ways.neighbours()[:WAYS_MAX] if ways else ():
            return (), tuple(map(Did, neighbours))
        raise Denied(
            "no other node can reach this one; restart it with a listen address",
            hint="akshi-node run --detach --listen :4820 --keep",
        )

    async def join(
        self,
        line: str,
        *,
        name: str | None,
        direct: bool = False,
        anywhere: bool = False,
        as_device: bool = False,
        all_writers: bool = False,
        files: str | None = None,
        allow_erase: bool = False,
        keep_erased: bool = False,
        equal: bool = False,
        own_writers: bool = False,
        inherit: bool = False,
        move: bool = False,
    ) -> Joined:
        """Use the invitation `line` to pair with the node that created it, and trust that node.

        The inviter gets access to a journal only if the invitation names it without a wildcard and
        it does not exist on this node yet. It becomes that journal's upstream, unless either side
        passed `equal`. A trusted inviter keeps its name, address and existing permissions.

        Raises:
            BadRequest: the invitation is corrupt, is for another network, or is this node's own.
            PeerSilent: the inviter cannot be reached.
            Denied: the inviter rejected the invitation, refused for now, or is already trusted
                under another name.
        """
        invitation = self._read(line, as_device=as_device)
        peer = invitation.inviter
        store = self.trust.store
        known = store.get(peer)
        self._check_move(invitation, is_agreed=move, is_equal=equal)
        exact = _exact_journals(invitation, own_writers=own_writers, all_writers=all_writers)
        if allow_erase and keep_erased:
            raise BadRequest(
                "--allow-erase contradicts --keep-erased", hint="pass only one of them"
            )
        journals, new = self._journals_to_share(invitation, exact)
        choices = JoinChoices(new, equal or bool(invitation.group), own_writers, keep_erased)
        journals += _extra_rights("writers", exact, "accept all writers") if all_writers else ()
        journals += _extra_rights("eraser", exact, "allow erasing") if allow_erase else ()
        # A dry run: refuse a bad name or right before the invitation is used up.
        store.add(peer, petname=name, rights=journals)
        self._check_known(peer, name, inherits=inherit or bool(invitation.group))
        if files:
            await self._set_files(exact, files)
        offered = () if direct else invitation.brokers
        left_out = () if anywhere else self._without_consent(offered)
        brokers = tuple(url for url in offered if url not in left_out)
        with self.ways.adding(brokers) if self.ways else nullcontext():
            answered_at = await self._show(invitation, brokers, left_out=left_out)
        # Keep a known address: anyone who has the invitation could alter its address and relay the
        # connection.
        address = (known and known.address) or _address_to_keep(invitation, answered_at)
        allow = tuple(map(str, journals))
        learned = await self._trust_inviter(invitation, name, address, allow, choices)
        joined = GroupJoined("")
        if invitation.group:
            joined = await self.providers.devices.join(peer, invitation.group)
        if keep_erased:
            self._withdraw_consent(peer, exact)
        if self.ways:  # otherwise a broken relay would go unnoticed until it is needed
            await self.ways.wait_for_attempt(brokers)
        unshared = [right.glob for right in exact if right not in journals]
        return replace(
            self._joined(peer, address or answered_at, allow, learned, unshared),
            brokers=tuple(map(str, brokers)),
            relays_left_out=tuple(map(str, left_out)),
            relay_errors=self.ways.relay_errors(brokers) if self.ways else (),
            membership=joined.message,
            notes=(*learned.notes, *joined.notes),
        )

    def _check_move(self, invitation: Invitation, *, is_agreed: bool, is_equal: bool) -> None:
        peer = invitation.inviter
        if not invitation.moves:
            if is_agreed:
                raise BadRequest("--move needs an invitation from `invite --move`")
            return
        if not is_agreed or is_equal:
            journals = ", ".join(map(repr, invitation.moves))
            why = f"this invitation moves the node to another upstream in {journals}"
            raise Denied(why, hint="if you want that: akshi-node join --move")
        if self._rows("WHERE peer = ?", peer) and self.side_of(peer) != "above":
            why = "could not move: an earlier invitation made the inviter an equal or a downstream"
            raise Denied(why, hint=f"akshi-node trust remove {Did(peer)}")
        self.providers.journal.moves.check_departure(peer, invitation.moves)

    def _journals_to_share(
        self, invitation: Invitation, exact: Sequence[Right]
    ) -> tuple[list[Right], list[str]]:
        """Return the inviter's permissions, and the journals whose terms this node has to adopt."""
        known = self.trust.store.get(invitation.inviter)
        shared = known.rights if known else frozenset()
        new = [
            right.glob
            for right in exact
            if right.glob in invitation.moves
            or (right not in shared and self.may_share(right.glob))
        ]
        return [right for right in exact if right in shared or right.glob in new], new

    def _withdraw_consent(self, peer: bytes, journals: Sequence[Right]) -> None:
        """Revoke `destroyer:NAME` when the owner repeats a join with `--keep-erased`."""
        for right in journals:
            if self.trust.covers(peer, "destroyer", right.glob):
                self.trust.remove_right(str(Did(peer)), f"destroyer:{right.glob}")

    def _joined(
        self,
        peer: bytes,
        address: str,
        allow: tuple[str, ...],
        learned: LearnedRights,
        unshared: Sequence[str],
    ) -> Joined:
        trusted = self.trust.store.get(peer)
        destroys = (name for name in learned.follows if self.trust.covers(peer, "destroyer", name))
        return Joined(
            str(Did(peer)),
            trusted.petname if trusted else None,
            address,
            may=learned.may,
            allow=allow,
            unshared=tuple(unshared),
            follows=learned.follows,
            upstreams=_upstream_names(self.trust.store, unshared),
            destroys=tuple(destroys),
        )

    async def _trust_inviter(
        self,
        invitation: Invitation,
        name: str | None,
        address: str | None,
        allow: Sequence[str],
        choices: JoinChoices,
    ) -> LearnedRights:
        """Record the join, trust the inviter, and return what it really lets this node do."""
        peer = invitation.inviter
        key = invitation_key(invitation.secret).public_key
        self._note("invitation-joined", peer, key)
        left_behind = []
        if invitation.moves:
            left_behind = self.providers.journal.moves.depart(peer, invitation.moves)
        if self.joined_journals and not self._rows("WHERE id = ?", key):
            self.joined_journals.note_first_use(key, choices)
        shown = tuple(map(str, invitation.rights))
        marks = EQUAL if choices.equal else ""
        row = _Stored(key, peer, self.trust.now_ms(), None, name, " ".join(shown), marks)
        self._keep(row)
        self.trust.add(str(Did(peer)), name=name, address=address, allow=allow)
        if self.joined_journals is None or invitation.group:
            return LearnedRights(shown)
        learned = await self.joined_journals.settle(peer, key, invitation.rights)
        if learned.may != shown and self._rows("WHERE id = ?", key):  # unless it was just undone
            self._keep(replace(row, rights=" ".join(learned.may)))
        return learned._replace(notes=(*learned.notes, *left_behind))

    def _without_consent(self, urls: Sequence[BrokerUrl]) -> tuple[BrokerUrl, ...]:
        """Return the iroh relays in `urls` that are not configured yet."""
        agreed = self.ways.brokers() if self.ways else ()
        return tuple(url for url in urls if url.is_iroh and url not in agreed)

    def _check_known(self, peer: bytes, name: str | None, *, inherits: bool) -> None:
        """Raise Denied if the trust in the inviter has expired, or is under another name.

        Unless `inherits`, raise BadRequest if it would get the rules for a removed peer's name.
        """
        store = self.trust.store
        known = store.get(peer)
        did = Did(peer)
        if known and store.lookup(peer, self.trust.now_ms()) is None:
            raise Denied(f"the trust in {did} has expired", hint=f"akshi-node trust remove {did}")
        if known and known.petname and name not in (None, known.petname):
            why = f"the invitation is from {did}, which is already trusted here as {known.petname}"
            raise Denied(why, hint=f"akshi-node trust show {did}")
        if not inherits:
            self.trust.refuse_inherited_rules(name, str(did))

    async def _set_files(self, journals: Sequence[Right], files: str) -> None:
        if not journals:
            why = "could not apply --files: the invitation does not name a journal"
            raise BadRequest(why, hint="akshi-node join")
        for right in journals:
            await self.providers.journal.set_files(right.glob, files)

    def _read(self, line: str, *, as_device: bool) -> Invitation:
        invitation = Invitation.parse(line)
        if invitation.network != self.network:
            raise BadRequest(
                f"the invitation is for the network {invitation.network!r}, but this node is "
                f"in {self.network!r}",
                hint="change `network` in [mesh] of runtime.toml on one side, and start that node",
            )
        if invitation.inviter == self.me:
            raise BadRequest("this node made the invitation itself; use it on another one")
        if invitation.group:
            if not as_device:
                raise Denied(
                    "this invitation gives its sender's devices full access to this node, "
                    "so it needs your explicit consent",
                    hint="if they are all yours: akshi-node join --accept",
                )
            self.providers.devices.check_join(invitation.group)
        return invitation

    async def _show(
        self, invitation: Invitation, brokers: Sequence[BrokerUrl], *, left_out: Sequence[BrokerUrl]
    ) -> str:
        """Connect to the node that created `invitation`, and prove knowledge of its secret.

        Return the address at which that node answered. `brokers` may be used to reach it.
        `left_out` lists the relays that the owner has not agreed to use, for the error message.
        """
        did = Did(invitation.inviter)
        self._secrets[invitation.inviter] = invitation.secret
        try:
            return await self._dial_inviter(invitation, brokers)
        except NoAddressAnswers as failure:
            if left_out:
                why = f"{did} cannot be reached without the relay {left_out[0]}: {failure}"
                raise PeerSilent(why, hint=TO_AGREE) from failure
            is_at_relay = bool(self.ways and self.ways.is_at_relay(invitation.brokers))
            raise _unreached(invitation, failure, is_at_relay=is_at_relay) from failure
        except Unanswered as failure:
            if not brokers and self._has_dialled_itself(invitation):
                raise _only_loopback(invitation, left_out) from failure
            why = "it has expired, was withdrawn, or was already used"
            if any(right.act == "journal" for right in invitation.rights):
                why += "; or this node was removed with --undo-after, and needs a new key"
            if invitation.moves:
                why += "; or it moves another node"
            if invitation.group:
                why += "; or this node was removed from the device group, and needs a new key"
            raise Denied(
                f"{did} did not accept the invitation: {why}",
                hint=f"{RunOn.OTHER_MACHINE} akshi-node invite list",
            ) from failure
        except DialFailed as failure:
            raise Denied(f"{did} refused the connection: {failure}") from failure
        finally:
            self._secrets.pop(invitation.inviter, None)

    def _has_dialled_itself(self, invitation: Invitation) -> bool:
        """Return whether an invitation's addresses all lead back to this node, not to the inviter.

        This happens if both nodes listen on the same loopback port, as they do by default.
        """
        if not invitation.addresses or (self.ways and self.ways.brokers()):
            return False
        ports = {address.port for address in self.reached_at()}
        return all(address.is_local and address.port in ports for address in invitation.addresses)

    async def _dial_inviter(self, invitation: Invitation, brokers: Sequence[BrokerUrl]) -> str:
        likely = [neighbour.public_key for neighbour in invitation.neighbours]
        # Skip our own loopback address, or our own refusal would be reported as the inviter's.
        own = [address for address in self.reached_at() if address.is_local] if brokers else []
        addresses = tuple(address for address in invitation.addresses if address not in own)
        dial = partial(self.dial_once, invitation.inviter, addresses, likely)
        if self.trust.is_trusted(invitation.inviter):
            # A regular dial may be running too. It also presents the secret, and the inviter
            # silently closes the older of two connections, so retry once.
            with suppress(Unanswered):
                return await dial()
        return await dial()

    def used_by(self, invitation: bytes) -> bytes | None:
        """Return the public key of the node that used `invitation`.

        Return b"" if the invitation is still open, or None if it is unknown or has expired unused.
        """
        for row in self._rows("WHERE id = ? AND until_ms IS NOT NULL", invitation):
            return row.peer or (None if self._is_over(row) else b"")
        return None

    def side_of(self, peer: bytes) -> Literal["above", "below"] | None:
        """Return where the first invitation between the two nodes puts `peer`, if anywhere."""
        rows = self._rows("WHERE peer = ? ORDER BY used_ms", peer)
        if not rows or rows[0].is_equal or self.trust.is_own_device(peer):
            return None
        return "above" if rows[0].until_ms is None else "below"

    def listed(self) -> list[InvitationInfo]:
        """Return all invitations: unused ones first, then the most recently used."""
        rows = sorted(self._rows(), key=lambda row: (row.peer is not None, -(row.used_ms or 0)))
        return [self._info(row) for row in rows]

    def undo(self, invitation_id: str) -> str:
        """Withdraw an invitation and remove the resulting trust. Return a message for the user."""
        stored = self._find_by_prefix(invitation_id)
        if stored.peer is not None and self.trust.store.get(stored.peer) is not None:
            did = str(Did(stored.peer))
            return f"no longer trusted: {did}: {self.trust.remove(did)}"
        self._note("invitation-withdrawn", stored.peer, stored.id)
        _delete(self.database, "id", stored.id)
        return "withdrawn: the invitation can no longer be used"

    def _find_by_prefix(self, invitation_id: str) -> _Stored:
        if len(invitation_id) < PREFIX_DIGITS_MIN:
            raise BadRequest(f"an invitation ID needs at least {PREFIX_DIGITS_MIN} hex digits")
        found = [row for row in self._rows() if row.id.hex().startswith(invitation_id.lower())]
        if not found:
            raise NotFound(
                f"invitation {invitation_id[:64]} not found", hint="akshi-node invite list"
            )
        if len(found) > 1:
            raise BadRequest(f"several invitation IDs start with {invitation_id}: give more digits")
        return found[0]

    def _make_room(self, now_ms: int) -> None:
        unused = [row for row in self._rows() if row.peer is None]
        if sum(not self._is_over(row) for row in unused) >= OPEN_MAX:
            raise Denied(
                f"{OPEN_MAX} invitations are open already, which is the limit; withdraw one first",
                hint="akshi-node invite list",
            )
        for row in unused:
            if row.until_ms is not None and row.until_ms + KEPT_MS < settled(now_ms):
                _delete(self.database, "id", row.id)

    def _is_over(self, row: _Stored) -> bool:
        if row.until_ms is None:
            return False
        # An expiry beyond the maximum means that the clock was ahead when it was set.
        is_ahead = row.until_ms > self.trust.now_ms() + LIFE_MS_MAX
        return is_ahead or row.until_ms <= self.trust.now_ms()

    def _keep(self, row: _Stored) -> None:
        with self.database.transaction(fsync=True):
            self.database.execute(
                "INSERT OR REPLACE INTO invitations VALUES (?, ?, ?, ?, ?, ?, ?)",
                (row.id, row.peer, row.used_ms, row.until_ms, row.name, row.rights, row.caps),
            )

    def _rows(self, where: str = "", *values: Any) -> list[_Stored]:
        rows = self.database.rows(
            "SELECT id, peer, used_ms, until_ms, name, rights, caps"  # noqa: S608 - trusted SQL
            f" FROM invitations {where}",
            values,
        )
        return [_Stored(*row) for row in rows]

    def _note(
        self, code: str, peer: bytes | None, invitation: bytes, *, rights: Sequence[Right] = ()
    ) -> None:
        facts = [("invitation", invitation.hex())]
        if rights:
            facts.append(("rights", " ".join(map(str, rights))))
        subject = str(Did(peer or self.me))
        self.audit.note(AuditEvent.TRUST, subject=subject, code=code, facts=facts)

    def _info(self, row: _Stored) -> InvitationInfo:
        state: Any = "used" if row.peer else "expired" if self._is_over(row) else "open"
        return InvitationInfo(
            id=row.id.hex(),
            state="joined" if row.until_ms is None else state,
            peer=str(Did(row.peer)) if row.peer else None,
            name=row.name,
            allow=tuple(row.rights.split()),
            caps=tuple(row.capabilities),
            until_ms=row.until_ms,
            used_ms=row.used_ms,
        )


def build(node: NodeContext) -> InviteService:
    service = InviteService(
        node.database,
        node.trust,
        node.audit,
        me=node.key.public_key,
        network=node.config.mesh.network,
        may_share=node.journal.may_share,
        reached_at=node.reached_at,
        dial_once=node.links.dialer.dial_once,
        draw=secrets.token_bytes,
        ways=Ways(node),
        joined_journals=JoinedJournals(node),
        is_removed=node.journal.is_removed,
        providers=node,
    )
    node.invite = service
    node.links.authenticator.invitations.fill(lambda: service)
    node.expects.append(service.expects)
    return service


def _exact_journals(invitation: Invitation, *, own_writers: bool, all_writers: bool) -> list[Right]:
    """Return the journals that are named without a wildcard, and check the options for them."""
    rights = invitation.rights
    exact = [right for right in rights if right.act == "journal" and "*" not in right.glob]
    if own_writers and (all_writers or not exact):
        why = "--own-writers needs an invitation that names a journal, and no --all-writers"
        raise BadRequest(why, hint="akshi-node join")
    return exact


def _upstream_names(store: TrustStore, journals: Sequence[str]) -> dict[str, str]:
    upstreams = {journal: store.upstream_of(journal) for journal in journals}
    return {journal: store.name_of(key) for journal, key in upstreams.items() if key}


def _extra_rights(act: str, journals: Sequence[Right], purpose: str) -> list[Right]:
    """Return `act` permissions. They have no effect while their journal is private."""
    if not journals:
        why = f"could not {purpose}: the invitation does not name a journal"
        raise BadRequest(why, hint="akshi-node join")
    return [Right(act, right.glob) for right in journals]


def _address_to_keep(invitation: Invitation, answered_at: str) -> str | None:
    """Choose which address to store for the node that created `invitation`.

    This is `answered_at` if the connection was direct. After a relayed connection, it is the
    invitation's first non-loopback address, or None.
    """
    if not answered_at.startswith(THROUGH):
        return answered_at
    return next((str(address) for address in invitation.addresses if not address.is_local), None)


def _from_afar(invitation: Invitation) -> str:
    command = f"akshi-node {invitation.command} --anywhere"
    return f"from another network, {RunOn.OTHER_MACHINE} {command}"


def _only_loopback(invitation: Invitation, left_out: Sequence[BrokerUrl]) -> Denied:
    unreached = f"{Did(invitation.inviter)} cannot be reached"
    if left_out:
        return Denied(f"{unreached} without the relay {left_out[0]}", hint=TO_AGREE)
    remedy = "start the other node with --listen :4820 --keep, and invite again"
    if invitation.group:
        remedy = f"{RunOn.OTHER_MACHINE} akshi-node devices add NAME --reachable"
    return Denied(
        f"{unreached} at {invitation.addresses[0]}, where this node itself listens",
        hint=f"{remedy}; {_from_afar(invitation)}",
    )


def _unreached(
    invitation: Invitation, failure: NoAddressAnswers, *, is_at_relay: bool
) -> PeerSilent:
    did = Did(invitation.inviter)
    from_afar = _from_afar(invitation)
    if is_at_relay:  # on a relay, a node without an open invitation ignores unknown callers
        why = f"{did} did not respond: it is not running, or the invitation is no longer open"
        return PeerSilent(why, hint=f"{RunOn.OTHER_MACHINE} akshi-node invite list")
    if invitation.brokers:
        return PeerSilent(f"{did} cannot be reached: {failure}", hint=failure.hint or from_afar)
    if invitation.neighbours:
        names = ", ".join(map(str, invitation.neighbours))
        why = f"{did} can be reached only through {names}"
        return PeerSilent(why, hint=f"join that node first; {from_afar}")
    return PeerSilent(
        f"{did} cannot be reached at {', '.join(map(str, invitation.addresses))}: {failure}",
        hint=f"check that it is running and that this machine can reach that address; {from_afar}",
    )


def _would_combine(known: Trusted, invitation: _Stored) -> bool:
    """Return whether adding an invitation's permissions to the trust entry `known` is unsafe.

    A trust entry has one set of capabilities and one budget for all the agents that it allows.
    After a merge, an agent that only the entry allows could use the invitation's capabilities or
    budget, or the other way around.
    """
    rights = frozenset(map(Right.parse, invitation.rights.split()))
    spend = DailySpend.parse(invitation.spend) if invitation.spend else None
    scope = Scope.of(map(CapRight.parse, invitation.capabilities), spend)
    invited = Trusted(known.public_key, rights=rights, scope=scope)
    return _would_gain(invited, known) or _would_gain(known, invited)


def _would_gain(entry: Trusted, other: Trusted) -> bool:
    """Return whether merging the trust entry `other` into `entry` would escalate `entry`'s access.

    That happens if `entry` allows an agent or model that `other` does not, and `other` has
    capabilities or a larger budget that would then also apply to that agent or model.
    """
    acts = {right.act for right in entry.rights if not other.covers(right.act, right.glob)}
    if "a2a" in acts and not entry.scope.covers(other.scope):
        return True
    return "inference" in acts and not entry.scope.covers(Scope.of((), other.scope.spend))


def _short(invitation: bytes) -> str:
    return invitation.hex()[:12]
