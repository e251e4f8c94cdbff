"""The member side of a fleet: join, renew the membership, look up members, and leave."""

import re
import socket
from collections.abc import Callable
from dataclasses import replace
from typing import Final

import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound, PeerSilent
from akshi_mesh.features.fleet.accounts import login_key
from akshi_mesh.features.fleet.host import Enrolment, FleetHost
from akshi_mesh.features.fleet.invitation import FleetInvitation, RegistrarContact
from akshi_mesh.features.fleet.messages import (
    NEW_LINE,
    MemberEntry,
    RegistrarAnswer,
    RegistrarRequest,
    RequestKind,
)
from akshi_mesh.features.fleet.registrar import Registrar
from akshi_mesh.features.fleet.registrar_client import BrokerLogin, RegistrarClient
from identity.errors import IdentityError
from identity.membership import is_tag, open_membership
from identity.trust import is_petname

JOIN_TIMEOUT_S: Final = 20.0  # in a script, the broker and the registrar may still be starting
LEAVE_TIMEOUT_S: Final = 5.0
CATCH_UP_S: Final = 60.0  # an offline registrar must not keep a member on hold forever
PAGES_MAX: Final = 1_024


def default_member_name() -> str:
    """Derive a valid member name from this machine's hostname."""
    name = re.sub(r"[^a-z0-9_-]+", "-", socket.gethostname().lower().partition(".")[0])
    name = name.strip("-")[:48]
    return name if is_petname(name) else "node"


def check_name(name: str | None) -> None:
    if name is not None and not is_petname(name):
        why = (
            f"{name[:80]!r} is not a valid name: expected at most 64 letters, digits, '.', '_' "
            "or '-'; 'self' is reserved"
        )
        raise BadRequest(why)


class FleetMember:
    """Sends this node's requests to the registrar, the node that manages fleet membership.

    If this node is the registrar, the requests are handled locally.
    """

    def __init__(self, host: FleetHost, registrar: Callable[[], Registrar | None]) -> None:
        self._host = host
        self._registrar = registrar

    def enrolment(self) -> Enrolment:
        """Return this node's fleet enrollment, or raise NotFound."""
        if (enrolment := self._host.enrolment) is None:
            hint = "akshi-node fleet init; or, with a fleet invitation: akshi-node join"
            raise NotFound("this node is not in a fleet", hint=hint)
        return enrolment

    async def join(self, text: str, name: str | None) -> None:
        """Join a fleet with the invitation `text`.

        Nothing is stored unless the registrar agrees.

        Raises:
            BadRequest: the invitation is corrupt, or for another network.
            Denied: the registrar or broker refused, or this node is in another fleet.
            PeerSilent: the registrar cannot be reached.
        """
        host = self._host
        line = FleetInvitation.parse(text)
        contact = line.contact
        before = host.enrolment
        own = host.members.own
        check_name(name)
        self._check_line(line)
        is_known = before is not None and before.contact.registrar == contact.registrar
        client = self._client(contact, is_member=is_known)
        client.logins = [*client.logins, BrokerLogin(line.id, line.login)]
        request = replace(
            self._request(RequestKind.JOIN, contact),
            secret=line.secret,
            name=name or default_member_name(),
            is_name_loose=name is None,
            chain=b"",
        )
        answer = await client.ask(request, timeout_s=JOIN_TIMEOUT_S)
        host.change_brokers(add=contact.brokers, drop=before.contact.brokers if before else ())
        self._take(contact, answer)
        now = host.members.own
        if not (is_known and own and now and own.tags == now.tags):
            host.reconnect_with_new_credentials(contact.brokers)
        if host.running is not None:  # a script may send this node a task right after joining
            await host.running.links.brokers.wait_for_attempt()

    def _check_line(self, line: FleetInvitation) -> None:
        host = self._host
        contact = line.contact
        own = self._host.members.own
        if contact.network != (network := host.config().mesh.network):
            why = (
                f"the invitation is for the network {contact.network!r}, but this node is in "
                f"{network!r}"
            )
            raise BadRequest(why, hint="change `network` in [mesh] of runtime.toml")
        if contact.registrar == host.me:
            raise BadRequest("this node created the invitation itself; use it on another node")
        if own is not None and own.fleet != contact.fleet:
            why = f"this node is in another fleet, {own.appointment.name}"
            raise Denied(why, hint="akshi-node fleet leave")
        if own is None and line.until_s * 1_000 <= host.now_ms():
            raise Denied("the invitation has expired", hint=NEW_LINE)

    async def renew(self) -> None:
        """Renew the membership and credentials, and fetch revocations.

        Raises Denied, PeerSilent.
        """
        host = self._host
        contact = self.enrolment().contact
        if registrar := self._registrar():
            row = registrar.member_list.get(host.me)
            assert row is not None, "`init` enters the registrar before it stores its membership"
            host.members.join(registrar.renew(row, contact.useful(host.reached_at())).raw)
            return
        await self._ask_to_renew(contact)

    async def catch_up(self) -> str:
        """Fetch the revocations that a restore or a repair lost. Return why that failed, or ""."""
        # A repair may have lost the membership itself, which the renewal then brings back.
        enrolment = self._host.stored_enrolment
        if enrolment is None or enrolment.contact.registrar == self._host.me:
            return ""
        with trio.move_on_after(CATCH_UP_S):
            try:
                await self._ask_to_renew(enrolment.contact, timeout_s=CATCH_UP_S)
            except (Denied, PeerSilent, IdentityError) as failure:
                return str(failure)
            return ""
        return f"the registrar did not respond within {CATCH_UP_S:g} s"

    async def _ask_to_renew(self, contact: RegistrarContact, *, timeout_s: float = 0.0) -> None:
        host = self._host
        client = self._client(contact)
        request = self._request(RequestKind.RENEW, contact)
        answer = await client.ask(request, timeout_s=timeout_s)
        if host.stored_enrolment is None or host.stored_enrolment.contact != contact:
            return  # the node left or rejoined during the request
        self._take(contact, answer)
        if answer.revocations > request.revocations:
            request = RegistrarRequest(RequestKind.REVOCATIONS, host.me)
            answer = await client.ask(request, timeout_s=timeout_s)
            host.members.apply(answer.revocation_list)

    def _take(self, contact: RegistrarContact, answer: RegistrarAnswer) -> None:
        host = self._host
        new = open_membership(
            answer.chain, network=contact.network, now_ms=host.now_ms(), holder=host.me
        )
        if (new.fleet, new.registrar) != (contact.fleet, contact.registrar):
            raise Denied("the registrar returned a membership for another fleet")
        # The first address is the owner's choice; the registrar may not know its public one.
        addresses = contact.useful((*contact.addresses[:1], *answer.addresses, *contact.addresses))
        host.keep(Enrolment(replace(contact, addresses=addresses), answer.jwt))
        host.members.join(new.raw)

    async def leave(self, *, force: bool) -> None:
        """Leave the fleet: notify its registrar, then delete this node's membership.

        Raises Denied or PeerSilent.
        """
        host = self._host
        enrolment = self.enrolment()
        contact = enrolment.contact
        if (registrar := self._registrar()) is not None:
            if not force and registrar.member_list.count() > 1:
                why = "this node is the registrar: without it, all memberships expire within a week"
                raise Denied(why, hint="akshi-node fleet leave --force")
        else:
            try:
                request = self._request(RequestKind.LEAVE, contact)
                await self._client(contact).ask(request, timeout_s=0 if force else LEAVE_TIMEOUT_S)
            except Denied:
                pass  # already not a member
            except PeerSilent as silent:
                if not force:
                    raise PeerSilent(str(silent), hint="akshi-node fleet leave --force") from silent
        if enrolment.jwt or enrolment.servers:  # the broker credentials are about to be deleted
            host.change_brokers(add=(), drop=contact.brokers)
        host.members.leave()
        host.keep(None)

    async def look_up(
        self, *, tag: str = "", who: str = "", pages_max: int = PAGES_MAX
    ) -> list[MemberEntry]:
        """Look up fleet members by name or tag, or list them all. Raises Denied, PeerSilent."""
        assert not tag or is_tag(tag), "callers check it"
        request = RegistrarRequest(RequestKind.MEMBERS, self._host.me, name=who, tag=tag)
        registrar = self._registrar()
        found = list[MemberEntry]()
        client = None if registrar else self._client(self.enrolment().contact)
        for _ in range(pages_max):
            if client is not None:
                answer = await client.ask(request)
            else:
                assert registrar is not None, "only the registrar has no client"
                await trio.lowlevel.checkpoint()
                answer = registrar.page(request)
            found += answer.members
            if not (answer.has_more and answer.members):
                break
            request = replace(request, after=found[-1].key)
        return found

    def _request(self, kind: RequestKind, contact: RegistrarContact) -> RegistrarRequest:
        host = self._host
        own = self._host.members.own
        newest = host.members.revocations(contact.fleet)
        return RegistrarRequest(
            kind,
            host.me,
            login=login_key(host.key().seed, contact.fleet).public_key,
            addresses=contact.useful(host.reached_at()) if host.running else (),
            chain=own.raw if own else b"",
            revocations=newest.number if newest else 0,
        )

    def _client(self, contact: RegistrarContact, *, is_member: bool = True) -> RegistrarClient:
        host = self._host
        client = RegistrarClient(host.key(), contact, host.now_ms, access=host.access)
        if is_member and host.enrolment is not None:
            known = host.enrolment.contact.brokers
            client.logins = [BrokerLogin(host.me, host.login_at(url)) for url in known[:1]]
            if (node := host.running) is not None:
                client.sessions = lambda: [
                    (session, host.me) for session in node.links.brokers.sessions
                ]
        return client
