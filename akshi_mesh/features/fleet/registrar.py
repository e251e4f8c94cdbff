"""Decide who is a fleet member: issue invitations, serve requests, and revoke nodes.

Each change is committed to the member list and audit log before it is signed or confirmed. Requests
are idempotent, so a node that missed its response can retry.
"""

import secrets
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import cached_property
from typing import Final, assert_never

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.features.fleet.accounts import LOGIN_LIFE_S, BrokerAccounts, login_key
from akshi_mesh.features.fleet.host import Enrolment, FleetHost
from akshi_mesh.features.fleet.invitation import (
    ADDRESSES_MAX,
    SECRET_BYTES,
    FleetInvitation,
    Proposal,
)
from akshi_mesh.features.fleet.member_list import LISTED_MS, LineRow, MemberList, MemberRow
from akshi_mesh.features.fleet.messages import (
    NEW_KEY,
    NEW_LINE,
    NEW_NAME,
    PAGE_MAX,
    REMEDIES,
    SET_CLOCK,
    MemberEntry,
    RegistrarAnswer,
    RegistrarRequest,
    RequestKind,
)
from akshi_mesh.features.fleet.operations import LINE_PREFIX, REGISTRAR_TAG, USES_MAX
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.broker_url import BrokerUrl
from identity.errors import IdentityError
from identity.keys import Did
from identity.membership import (
    LIFE_MS,
    REVOKED_INVITATIONS_MAX,
    REVOKED_KEYS_MAX,
    Appointment,
    Membership,
    check_tags,
    make_membership,
    make_revocations,
    open_membership,
)
from identity.trust import is_petname
from sync.clock import DAY_MS

LINE_LIFE_MS_MAX: Final = 366 * DAY_MS
CLOCKS_APART_MS_MAX: Final = 120_000  # also limits how long a request can be replayed
PAGE_BYTES_MAX: Final = 48_000
PREFIX_DIGITS_MIN: Final = 4
NUMBERED_MAX: Final = 9  # try host-2 to host-9, then a suffix taken from the key


class Registrar:
    """Admits, renews and revokes the members of a fleet.

    `on_removal` is called after a member leaves or is revoked, or an invitation is closed.
    """

    def __init__(
        self,
        host: FleetHost,
        enrolment: Enrolment,
        appointment: Appointment,
        *,
        on_removal: Callable[[], None] = lambda: None,
    ) -> None:
        self.member_list = MemberList(host.database)
        self.enrolment = enrolment
        self._host = host
        self._fleet = enrolment.contact.fleet
        self._appointment = appointment
        self._on_removal = on_removal
        self._number_seen = 0

    @cached_property
    def accounts(self) -> BrokerAccounts:
        return BrokerAccounts(self._host.key(), self._fleet)

    # --- invitations ------------------------------------------------------------------------------

    def create_invitation(
        self,
        *,
        tags: Iterable[str],
        uses: int,
        until_ms: int,
        addresses: Sequence[str],
        proposal: Proposal | None = None,
        brokers: tuple[BrokerUrl, ...] = (),
    ) -> FleetInvitation:
        """Create a fleet invitation. Its secret is returned in the invitation, but never stored.

        If `brokers` is given, the invitation lists those instead of the fleet's brokers.

        Raises:
            BadRequest, Malformed: a tag, the number of uses or the expiry is invalid.
            Denied: no other node can reach this one.
        """
        now_ms = self._host.now_ms()
        given = " ".join(sorted(check_tags(tags)))
        if not now_ms < until_ms <= now_ms + LINE_LIFE_MS_MAX:
            raise BadRequest(
                "the invitation must expire in the future, at most a year from now",
                hint="--expires 365d",
            )
        if not 1 <= uses <= USES_MAX or len(addresses) > ADDRESSES_MAX:
            raise BadRequest(
                f"an invitation must have 1 to {USES_MAX} uses, and at most {ADDRESSES_MAX} "
                "addresses"
            )
        at = tuple(map(Address.parse, addresses)) or self._own_addresses()
        contact = self.enrolment.contact
        contact = replace(contact, addresses=at, brokers=brokers or contact.brokers)
        if not (contact.addresses or contact.brokers):
            why = (
                "no other node can reach this one; start it with a listen address, or pass "
                "--address"
            )
            raise Denied(why, hint="akshi-node run --detach --listen :4820 --keep")
        line = FleetInvitation(contact, secrets.token_bytes(SECRET_BYTES), until_ms // 1_000 + 1)
        if self.enrolment.servers:
            signature = self.accounts.invitation_signature(line.id, line.until_s)
            line = replace(line, account=self.accounts.account, signature=signature)
        line = replace(line, proposal=proposal)
        if len(line.encode()) > line.BYTES_MAX:
            raise BadRequest(
                "the permissions do not fit in an invitation; specify fewer, or use * wildcards"
            )
        if proposal and REGISTRAR_TAG in proposal.askers | proposal.deployers:
            self._take_own_tag(given)
        with self._host.database.transaction(fsync=True):
            facts = {"line": line.id.hex(), "tags": given, "uses": str(uses)}
            self._host.note("fleet-line-made", self._fleet, **facts)
            self.member_list.put_invitation(
                LineRow(line.id, "open", given, uses, 0, now_ms, until_ms)
            )
        return line

    def _take_own_tag(self, given: str) -> None:
        """Add the tag `registrar` to this node's own fleet membership.

        This is needed when a new invitation proposes permissions for that tag. `given` holds the
        space-separated tags that the new invitation gives to joining nodes. Raises BadRequest if
        another node has the tag `registrar`, or could get it from the new invitation or an open
        one.
        """
        me = self._host.me
        lines = (line.tags for line in self.member_list.lines() if line.state == "open")
        others = self.member_list.page(REGISTRAR_TAG, after=b"", limit=2, renewed_after_ms=0)
        if (
            any(member.key != me for member in others)
            or REGISTRAR_TAG in " ".join((given, *lines)).split()
        ):
            why = (
                f"other nodes have or can get the tag {REGISTRAR_TAG}, so they would get the "
                "permissions too"
            )
            raise BadRequest(why, hint="choose another tag with --asker and --deployer")
        row = self.member_list.get(me)
        own = self._host.members.own
        assert row is not None, "`init` enters the registrar"
        if own is not None and REGISTRAR_TAG not in own.tags:
            row = replace(
                row, tags=" ".join(sorted(check_tags({*row.tags.split(), REGISTRAR_TAG})))
            )
            self._host.members.join(self.renew(row, map(Address.parse, row.addresses.split())).raw)

    def find_invitation(self, text: str) -> LineRow:
        """Find an invitation by its full text or ID prefix. Raises NotFound, BadRequest."""
        wanted = text.strip()
        if wanted.startswith(LINE_PREFIX):
            wanted = FleetInvitation.parse(wanted).id.hex()
        hint = "akshi-node fleet invites"
        if len(wanted) < PREFIX_DIGITS_MIN:
            raise BadRequest(
                f"an invitation ID needs at least {PREFIX_DIGITS_MIN} hex digits", hint=hint
            )
        found = [
            line for line in self.member_list.lines() if line.id.hex().startswith(wanted.lower())
        ]
        if not found:
            raise NotFound(f"fleet invitation {wanted[:12]} not found", hint=hint)
        if len(found) > 1:
            raise BadRequest(
                f"several invitation IDs start with {wanted}: give more digits", hint=hint
            )
        return found[0]

    def end_line(self, line: LineRow) -> None:
        if line.state == "open":
            with self._host.database.transaction(fsync=True):
                self._close(replace(line, state="ended"))
            self._on_removal()

    def _close(self, line: LineRow) -> None:
        self._host.note(f"fleet-line-{line.state}", self._fleet, line=line.id.hex())
        self.member_list.put_invitation(replace(line, ended_ms=self._host.now_ms()))
        self.member_list.revoke_login(line.id, line.until_ms // 1_000 + 1)

    # --- requests ---------------------------------------------------------------------------------

    def answer(self, request: RegistrarRequest) -> RegistrarAnswer:
        """Handle an authenticated request, and return the response or refusal."""
        self.follow_list()
        try:
            return self._answer(request, self._check(request))
        except (Denied, IdentityError) as refusal:
            remedy = REMEDIES.index(refusal.hint) if refusal.hint in REMEDIES else 0
            return RegistrarAnswer(refusal=str(refusal)[:400], remedy=remedy)

    def _check(self, request: RegistrarRequest) -> MemberRow | None:
        row = self.member_list.get(request.key)
        if (row and row.state == "revoked") or self.member_list.is_login_revoked(request.login):
            raise Denied("this node was revoked", hint=NEW_KEY)
        apart_ms = abs(request.at_ms - self._host.now_ms())
        if apart_ms > CLOCKS_APART_MS_MAX:
            why = f"the clocks of this node and the registrar are {apart_ms // 1_000} s apart"
            raise Denied(why, hint=SET_CLOCK)
        # Replaying an old join, renewal or leave must not undo a later one.
        if row and request.kind <= RequestKind.LEAVE and request.at_ms < row.asked_ms:
            raise Denied(
                "the request is older than this node's previous one; try again in a few minutes"
            )
        if request.key == self._host.me:
            raise Denied("this node has the same key as the registrar")
        return row

    def _answer(self, request: RegistrarRequest, row: MemberRow | None) -> RegistrarAnswer:
        if request.kind is RequestKind.JOIN:
            return self._issue(self._join(request, row), request)
        row = row or self._forgotten(request)
        if row is not None and request.kind is RequestKind.LEAVE:
            self._leave(row, request)
            return RegistrarAnswer()
        if row is None or row.state != "member":
            raise Denied(
                "this node is not on the member list; it needs an invitation", hint=NEW_LINE
            )
        match request.kind:
            case RequestKind.RENEW | RequestKind.LEAVE:
                return self._issue(row, request)
            case RequestKind.MEMBERS:
                return self.page(request)
            case RequestKind.REVOCATIONS:
                newest = self._host.members.revocations(self._fleet)
                return RegistrarAnswer(revocation_list=newest.raw if newest else b"")
            case _:
                assert_never(request.kind)

    def _join(self, request: RegistrarRequest, row: MemberRow | None) -> MemberRow:
        now_ms = self._host.now_ms()
        line = self.member_list.line(login_key(request.secret, self._fleet).public_key)
        if line is None:
            raise Denied("the registrar does not know this invitation", hint=NEW_LINE)
        if row and row.state == "member" and row.line == line.id:
            return row
        is_first_use = not self.member_list.has_used(line.id, request.key)
        if line.state != "open" or line.until_ms <= now_ms:
            words = {"open": "has expired", "ended": "was ended", "revoked": "was revoked"}
            raise Denied(f"the invitation {words[line.state]}", hint=NEW_LINE)
        if is_first_use and line.used >= line.uses:
            raise Denied(
                f"the invitation is used up: {line.used} of {line.uses} uses", hint=NEW_LINE
            )
        self._check_login(request, row)
        keeps_name = row is not None and row.state == "member" and request.is_name_loose
        name = row.name if row and keeps_name else self._free_name(request)
        row = MemberRow(request.key, name, "member", line.tags, request.login, line.id, "", now_ms)
        with self._host.database.transaction(fsync=True):
            self._host.note("fleet-admitted", row.key, name=name, tags=row.tags, line=line.id.hex())
            self.member_list.put(row)
            self.member_list.put_use(line.id, row.key)
            self.member_list.put_invitation(replace(line, used=line.used + is_first_use))
        return row

    def _check_login(self, request: RegistrarRequest, row: MemberRow | None) -> None:
        """Raise Denied if the broker login key in `request` is missing or is not the requester's.

        `row` is the requester's existing membership, if any. If a node could claim someone else's
        login key, revoking that node would lock the key's real owner out of the broker.
        """
        login = request.login
        holder = row or self.member_list.with_login(login)
        is_own = holder is None or (holder.key, holder.login) == (request.key, login)
        if (
            not login
            or not is_own
            or login == self.accounts.own_login
            or self.member_list.line(login)
        ):
            raise Denied("the broker login key does not belong to this node")

    def _free_name(self, request: RegistrarRequest) -> str:
        name = request.name
        if not is_petname(name):
            raise Denied(
                "a fleet member's name must have at most 64 characters: letters, digits, "
                "'.', '_' or '-'; 'self' is reserved"
            )
        endings = [*map(str, range(2, NUMBERED_MAX + 1)), request.key[:4].hex()]
        others = [f"{name[:55]}-{ending}" for ending in endings] if request.is_name_loose else []
        for candidate in (name, *others):
            holder = self.member_list.named(candidate, self._host.now_ms())
            if holder is None or holder.key == request.key:
                return candidate
        raise Denied(f"another member is named {name}", hint=NEW_NAME)

    def _forgotten(self, request: RegistrarRequest) -> MemberRow | None:
        """Readmit a member that is missing because the registrar was restored from a backup."""
        if not request.chain:
            return None
        now_ms = self._host.now_ms()
        network = self.enrolment.contact.network
        shown = open_membership(request.chain, network=network, now_ms=now_ms, holder=request.key)
        line = self.member_list.line(shown.invitation)
        is_ours = (shown.fleet, shown.registrar) == (self._fleet, self._host.me)
        if not is_ours or (line is not None and line.state == "revoked"):
            return None
        self._check_login(request, None)
        name = self._free_name(replace(request, name=shown.name, is_name_loose=True))
        tags = " ".join(sorted(shown.tags))
        used = shown.invitation
        row = MemberRow(request.key, name, "member", tags, request.login, used, "", now_ms, now_ms)
        line = line or LineRow(used, "ended", tags, 0, 0, now_ms, now_ms)
        with self._host.database.transaction(fsync=True):
            self._host.note("fleet-admitted", row.key, name=name, tags=tags, line=used.hex())
            self.member_list.put(row)
            self.member_list.put_use(used, row.key)
            self.member_list.put_invitation(replace(line, used=line.used + 1))
        return row

    def _leave(self, row: MemberRow, request: RegistrarRequest) -> None:
        if row.state == "member":
            left = replace(row, state="left", asked_ms=request.at_ms, ended_ms=self._host.now_ms())
            with self._host.database.transaction(fsync=True):
                self._host.note("fleet-released", row.key, name=row.name)
                self.member_list.put(left)
            self._on_removal()

    def _issue(self, row: MemberRow, request: RegistrarRequest) -> RegistrarAnswer:
        membership = self.renew(replace(row, asked_ms=request.at_ms), request.addresses)
        jwt = ""
        if self.enrolment.servers:
            now_s = membership.issued_ms // 1_000
            jwt = self.accounts.member_jwt(row.key, row.login, membership.tags, now_s)
        newest = self._host.members.revocations(self._fleet)
        return RegistrarAnswer(
            chain=membership.raw,
            jwt=jwt,
            addresses=self._own_addresses(),
            revocations=newest.number if newest else 0,
        )

    def renew(self, row: MemberRow, addresses: Iterable[Address]) -> Membership:
        """Sign a new membership for `row`, and store its renewal time and addresses."""
        now_ms = self._host.now_ms()
        with self._host.database.transaction():
            self.member_list.put(
                replace(row, addresses=" ".join(map(str, addresses)), renewed_ms=now_ms)
            )
        return make_membership(
            self._host.key(),
            self._appointment,
            row.key,
            name=row.name,
            tags=row.tags.split(),
            invitation=row.line,
            network=self.enrolment.contact.network,
            nonce=self._host.nonce(),
            issued_ms=now_ms,
        )

    def page(self, request: RegistrarRequest) -> RegistrarAnswer:
        """Return the member named in `request`, or a page of members that have not expired."""
        if request.name:
            found = self._row_of(request.name)
            rows = [found] if found and found.state == "member" else []
        else:
            since_ms = self._host.now_ms() - LIFE_MS
            rows = self.member_list.page(
                request.tag, after=request.after, limit=PAGE_MAX + 1, renewed_after_ms=since_ms
            )
        entries = list[MemberEntry]()
        size = 0
        for row in rows[:PAGE_MAX]:
            size += 64 + len(row.name) + len(row.tags) + len(row.addresses)
            if size > PAGE_BYTES_MAX:
                break
            addresses = tuple(map(Address.parse, row.addresses.split()))
            entries.append(MemberEntry(row.key, row.name, tuple(row.tags.split()), addresses))
        return RegistrarAnswer(members=tuple(entries), has_more=len(entries) < len(rows))

    def _row_of(self, who: str) -> MemberRow | None:
        if who.startswith("did:"):
            return self.member_list.get(Did.parse(who).public_key)
        return self.member_list.named(who, self._host.now_ms()) or self.member_list.last_named(who)

    def _own_addresses(self) -> tuple[Address, ...]:
        return self.enrolment.contact.useful(self._host.reached_at())

    # --- revocations ------------------------------------------------------------------------------

    def find_member(self, who: str) -> MemberRow:
        """Find the fleet member to revoke, by name or DID. Raises NotFound or Denied.

        An unknown DID yields a placeholder row, so that a node can be revoked before it joins.
        """
        row = self._row_of(who)
        if row is None and who.startswith("did:"):
            row = MemberRow(Did.parse(who).public_key, "", "left")
        if row is None:
            raise NotFound(f"no member is named {who[:64]!r}", hint="akshi-node fleet members")
        if row.key == self._host.me:
            raise Denied("the registrar cannot revoke itself")
        return row

    def revoke(self, rows: Iterable[MemberRow], lines: Sequence[LineRow] = ()) -> list[MemberRow]:
        """Revoke the fleet members in `rows` and the invitations in `lines`.

        Members that joined with one of those invitations are also revoked. Return the updated
        member rows.

        Raises:
            Denied: the revocation list would be too long; nothing was changed.
        """
        now_ms = self._host.now_ms()
        named = [*rows, *(row for line in lines for row in self.member_list.joined_by(line.id))]
        revoked = {row.key: replace(row, state="revoked", ended_ms=now_ms) for row in named}
        with self._host.database.transaction(fsync=True):
            for line in lines:
                if line.state != "revoked":
                    self._close(replace(line, state="revoked"))
            for row in named:
                if row.state != "revoked":
                    self._host.note("fleet-revoked", row.key, name=row.name)
                    self.member_list.put(revoked[row.key])
                    if row.login:
                        self.member_list.revoke_login(row.login, now_ms // 1_000 + LOGIN_LIFE_S)
            keys, line_ids = self._listed()
            if len(keys) > REVOKED_KEYS_MAX or len(line_ids) > REVOKED_INVITATIONS_MAX:
                most = f"{REVOKED_KEYS_MAX} nodes and {REVOKED_INVITATIONS_MAX} invitations"
                hint = (
                    "to revoke all users of an invitation as one entry: akshi-node fleet revoke "
                    "--joined-by LINE"
                )
                raise Denied(f"at most {most} can be revoked in a week", hint=hint)
        self.publish_list()
        self._on_removal()
        return list(revoked.values())

    def _listed(self) -> tuple[set[bytes], set[bytes]]:
        since_ms = self._host.now_ms() - LISTED_MS
        lines = (line for line in self.member_list.lines() if line.state == "revoked")
        recent = {line.id for line in lines if line.ended_ms > since_ms}
        return set(self.member_list.listed_keys(since_ms)), recent

    def publish_list(self, *, always: bool = False) -> None:
        """Sign and distribute a new list of the fleet's revoked members and invitations.

        Unless `always` is set, do nothing if the latest list already contains them all.
        """
        newest = self._host.members.revocations(self._fleet)
        now_ms = self._host.now_ms()
        keys, line_ids = self._listed()
        has_all = newest is not None and keys <= newest.keys and line_ids <= newest.invitations
        if not always and (has_all or not (keys or line_ids)):
            return
        made = make_revocations(
            self._host.key(),
            self._appointment,
            # Increases even after a restore.
            number=max(now_ms, newest.number + 1 if newest else 0),
            keys=keys,
            invitations=line_ids,
            network=self.enrolment.contact.network,
            nonce=self._host.nonce(),
            issued_ms=now_ms,
        )
        self._host.members.apply(made.raw)

    def follow_list(self) -> None:
        """Copy missing revocations from the fleet's signed revocation list into the database.

        They can be missing after the registrar is restored from a backup.
        """
        newest = self._host.members.revocations(self._fleet)
        if newest is None or newest.number == self._number_seen:
            return
        rows = [self.member_list.get(key) or MemberRow(key, "", "left") for key in newest.keys]
        lines = [
            self.member_list.line(invitation) or LineRow(invitation, "ended", "", 0, 0, 0, 0)
            for invitation in newest.invitations
        ]
        self._number_seen = newest.number
        if {row.state for row in rows}.union(line.state for line in lines) - {"revoked"}:
            self.revoke(rows, lines)

    def follow_broker(self, revoked: dict[bytes, int]) -> None:
        """Copy missing login revocations from the broker's list, `revoked`, into the database.

        They can be missing after the registrar is restored from a backup.
        """
        news = {
            key: end for key, end in revoked.items() if not self.member_list.is_login_revoked(key)
        }
        with self._host.database.transaction(fsync=bool(news)):
            for login, until_s in news.items():
                self.member_list.revoke_login(login, until_s)
        if rows := list(filter(None, map(self.member_list.with_login, news))):
            self.revoke(rows)
