"""Implement the fleet operations, and keep this node's membership renewed."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Final, NoReturn

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, ControlError, Denied
from akshi_mesh.api.shapes import Finding
from akshi_mesh.features.fleet import member_list, proposal, sites
from akshi_mesh.features.fleet.founding import FleetPlan, found_fleet
from akshi_mesh.features.fleet.host import TABLE, FleetHost
from akshi_mesh.features.fleet.invitation import FleetInvitation, Proposal
from akshi_mesh.features.fleet.lookups import MemberLookups
from akshi_mesh.features.fleet.member import FleetMember
from akshi_mesh.features.fleet.messages import PAGE_MAX
from akshi_mesh.features.fleet.operations import (
    FleetStatus,
    LineInfo,
    MemberInfo,
    NewFleet,
    NewLine,
    RevokedMembers,
    SiteInfo,
)
from akshi_mesh.features.fleet.registrar import Registrar
from akshi_mesh.features.fleet.registrar_broker import RegistrarBroker
from akshi_mesh.features.fleet.registrar_server import RegistrarServer
from akshi_mesh.http.broker import broker_access
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.interfaces import reached_at
from identity.keys import Did
from identity.membership import LIFE_MS, check_tags, is_tag
from sandbox.pacing.backoff import Backoff
from sync.clock import DAY_MS

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext
    from akshi_mesh.context.stopped_node import StoppedNode
    from sandbox.ports import SecretsPort

log = structlog.get_logger()

TABLES: Final = (TABLE, proposal.ACCEPTED, sites.TABLE, *member_list.TABLES)
RENEW_AFTER_MS: Final = DAY_MS
POLL_S: Final = 60.0  # poll the wall clock, which keeps running while a laptop sleeps
PAUSE_FIRST_S: Final = 1.0
REFUSED_PAUSE_S: Final = 600.0
WARN_BEFORE_MS: Final = 5 * DAY_MS  # with this much time left, renewal is a day overdue
BROKER_S: Final = 10.0  # how long a command waits for the broker to get a revocation
TAGS_S: Final = 3.0  # how long a command waits to check for a misspelled tag
TAG_PAGES_MAX: Final = 8  # member list pages searched for tags in use


class FleetService:
    """Implements the fleet operations for a member or the registrar."""

    def __init__(self, host: FleetHost) -> None:
        self.member = FleetMember(host, self.registrar)
        self.broker: RegistrarBroker | None = None  # both only on a running node
        self.server: RegistrarServer | None = None
        self._host = host
        self._registrar: Registrar | None = None
        self._error: ControlError | None = None  # why the last renewal failed

    def registrar(self) -> Registrar | None:
        enrolment = self._host.enrolment
        own = self._host.members.own
        if enrolment is None or own is None or not self._host.is_registrar:
            return None
        if self._registrar is None or self._registrar.enrolment is not enrolment:
            self._registrar = Registrar(
                self._host, enrolment, own.appointment, on_removal=self._removed
            )
        return self._registrar

    def _removed(self) -> None:
        if self.broker is not None:
            self.broker.make_due()

    def _only_registrar(self) -> Registrar:
        contact = self.member.enrolment().contact
        if (registrar := self.registrar()) is None:
            raise Denied(
                f"only the fleet's registrar can do this; the registrar is {Did(contact.registrar)}"
            )
        return registrar

    # --- operations -------------------------------------------------------------------------------

    def init(self, plan: FleetPlan) -> NewFleet:
        made = found_fleet(self._host, plan)
        self._host.reconnect_with_new_credentials(self.member.enrolment().contact.brokers)
        return made

    def add_site(self, plan: sites.SitePlan) -> SiteInfo:
        return sites.add_site(self._host, self._only_registrar(), plan)

    async def remove_site(self, name: str) -> str:
        sites.remove_site(self._host, self._only_registrar(), name)
        error = await self._wait_broker(within_s=BROKER_S) if self.broker else "the node is stopped"
        later = error and f"; the registrar will update the broker as soon as it can: {error}"
        return f"removed: the site {name}; its members need an invitation for another broker{later}"

    async def invite(
        self,
        *,
        tags: Sequence[str],
        uses: int,
        until_ms: int,
        addresses: Sequence[str],
        typed: Proposal,
        site: str = "",
    ) -> NewLine:
        registrar = self._only_registrar()
        brokers = sites.site_urls(self._host, site) if site else ()
        proposed = await proposal.checked(self._host, typed)
        line = registrar.create_invitation(
            tags=tags,
            uses=uses,
            until_ms=until_ms,
            addresses=addresses,
            proposal=proposed,
            brokers=brokers,
        )
        given = tuple(sorted(set(tags)))
        words = proposal.describe_permissions(proposed)
        return NewLine(
            line.id.hex(), str(line), given, uses, until_ms, line.contact.is_local, words
        )

    async def join(self, line: str, *, name: str | None, accept: bool) -> FleetStatus:
        read = FleetInvitation.parse(line)
        if read.proposal is not None:
            await proposal.require_valid(self._host, read.proposal)
        await self.member.join(line, name)
        self._error = None
        status = replace(self.status(), proposed=proposal.describe_permissions(read.proposal))
        if not (accept and read.proposal):
            return status
        is_new = await proposal.accept(self._host, read)
        return replace(status, accepted="now" if is_new else "before")

    async def leave(self, *, force: bool) -> str:
        status = self.status()
        await self.member.leave(force=force)
        proposal.forget_accepted(self._host)
        return (
            f"this node has left the fleet {status.fleet_name}; to also revoke its members' "
            f"permissions here: akshi-node trust remove {status.fleet}"
        )

    def status(self) -> FleetStatus:
        contact = self.member.enrolment().contact
        own = self._host.members.own
        assert own is not None, "a node with an enrolment has a membership"
        registrar = self.registrar()
        return FleetStatus(
            fleet=str(Did(own.fleet)),
            fleet_name=own.appointment.name,
            registrar=str(Did(own.registrar)),
            did=str(Did(own.key)),
            name=own.name,
            tags=tuple(sorted(own.tags)),
            until_ms=own.until_ms,
            brokers=tuple(map(str, contact.brokers)),
            members=registrar.member_list.count() if registrar else None,
            is_revoked=self._host.members.is_revoked(self._host.me),
        )

    async def members(self, tag: str, *, with_former: bool) -> list[MemberInfo]:
        check_tags(filter(None, [tag]))
        registrar = self._only_registrar() if with_former else self.registrar()
        found = list[MemberInfo]()
        after = b""
        if registrar is None:
            for entry in await self.member.look_up(tag=tag):
                addresses = tuple(map(str, entry.addresses))
                found.append(
                    MemberInfo(str(Did(entry.key)), entry.name, entry.tags, "member", addresses)
                )
        else:
            while rows := registrar.member_list.page(tag, after=after, limit=PAGE_MAX):
                found += [self._info(row) for row in rows if with_former or row.state == "member"]
                after = rows[-1].key
                await trio.lowlevel.checkpoint()
        return sorted(found, key=lambda member: (member.name.lower(), member.did))

    async def other_tags(self, tag: str, *, did: str) -> list[str] | None:
        enrolment = self._host.enrolment
        node = self._host.running
        if enrolment is None or did not in ("", str(Did(enrolment.contact.fleet))):
            return None
        if not is_tag(tag) or (node is not None and node.trust.tagged(tag)):
            return None
        with trio.move_on_after(TAGS_S), suppress(ControlError):
            if not await self.member.look_up(tag=tag, pages_max=1):
                found = await self.member.look_up(pages_max=TAG_PAGES_MAX)
                return sorted({used for member in found for used in member.tags})
        return None

    def _info(self, row: member_list.MemberRow) -> MemberInfo:
        is_lapsed = row.state == "member" and row.renewed_ms + LIFE_MS <= self._host.now_ms()
        return MemberInfo(
            str(Did(row.key)),
            row.name,
            tuple(row.tags.split()),
            "lapsed" if is_lapsed else row.state,
            tuple(row.addresses.split()),
            row.line.hex() or None,
            row.joined_ms or None,
            row.renewed_ms or None,
        )

    def lines(self) -> list[LineInfo]:
        return [self._line_info(line) for line in self._only_registrar().member_list.lines()]

    def _line_info(self, line: member_list.LineRow) -> LineInfo:
        state: Any = line.state
        if state == "open" and line.used >= line.uses:
            state = "spent"
        elif state == "open" and line.until_ms <= self._host.now_ms():
            state = "expired"
        tags = tuple(line.tags.split())
        return LineInfo(line.id.hex(), state, tags, line.uses, line.used, line.until_ms)

    async def end_line(self, text: str) -> str:
        registrar = self._only_registrar()
        registrar.end_line(registrar.find_invitation(text))
        await self._wait_broker(within_s=BROKER_S / 2)
        return "ended: the invitation can no longer be used; nodes that used it stay members"

    async def revoke(self, node: str | None, *, joined_by: str | None) -> RevokedMembers:
        registrar = self._only_registrar()
        if (node is None) == (joined_by is None):
            raise BadRequest(
                "specify either a node or --joined-by", hint="akshi-node fleet members"
            )
        lines = [] if joined_by is None else [registrar.find_invitation(joined_by)]
        rows = registrar.revoke([] if node is None else [registrar.find_member(node)], lines)
        if self.server is not None:
            self.server.spread_revocations()
        known = {row.line.hex() for row in rows}
        return RevokedMembers(
            tuple(map(self._info, rows)),
            lines[0].id.hex() if lines else None,
            tuple(line.id for line in self.lines() if line.state == "open" and line.id in known),
            await self._wait_broker(within_s=BROKER_S) or None,
        )

    async def _wait_broker(self, *, within_s: float) -> str:
        """Wait up to `within_s` seconds for the fleet's revocations to reach its NATS broker.

        Return an error message on failure or timeout, and otherwise "".
        """
        with trio.move_on_after(within_s):
            if (broker := self.broker) is None:
                return ""
            return await broker.account.wait_for_attempt() or await broker.lists.wait_for_attempt()
        return "the broker did not respond"

    def findings(self) -> list[Finding]:
        """Return `doctor` findings about this node's fleet membership.

        On the fleet's registrar, they also cover problems with the broker.
        """
        if self._host.enrolment is None:
            return []
        status = self.status()
        role = "the registrar" if status.members else "a member"
        why = f"{role} of {status.fleet_name}, named {status.name}"
        well: Finding = {"what": "fleet", "ok": True, "why": why, "remedy": ""}
        return [
            {"what": "fleet", "ok": False, "why": why, "remedy": remedy}
            for why, remedy in self._problems(status)
        ] or [well]

    def _problems(self, status: FleetStatus) -> Iterator[tuple[str, str]]:
        left_ms = status.until_ms - self._host.now_ms()
        error = self._error
        if status.is_revoked:
            yield f"this node was revoked from {status.fleet_name}", "akshi-node fleet leave"
        elif isinstance(error, Denied):
            yield f"could not renew the membership: {error}", error.hint or ""
        elif left_ms < WARN_BEFORE_MS and (error or left_ms <= 0):
            ends = f"expires in {left_ms // 3_600_000} h" if left_ms > 0 else "has expired"
            why = f"the membership {ends}: {error or 'a running node renews it'}"
            yield why, (error and error.hint) or "akshi-node run --detach"
        used = set(map(str, self._host.config().mesh.brokers))
        if status.brokers and not used.intersection(status.brokers):
            why = "this node is not using any of its fleet's brokers"
            yield why, f'add "{status.brokers[0]}" to [mesh] brokers, then: akshi-node reload'
        elif self.broker is not None and status.members:
            yield from self.broker.problems()

    def warnings(self) -> Iterator[str]:
        for finding in self.findings():
            if not finding["ok"]:
                yield "; ".join(filter(None, (finding["why"], finding["remedy"])))

    # --- renewal ----------------------------------------------------------------------------------

    async def keep_renewed(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Renew the membership at startup, daily, and whenever this node's addresses change."""
        task_status.started()
        told: tuple[Address, ...] | None = None
        failures = 0
        while True:
            backoff = Backoff(POLL_S, POLL_S)
            own = self._host.members.own
            if own is not None and self._host.enrolment is not None:
                addresses = self._host.reached_at()
                age_ms = self._host.now_ms() - own.issued_ms
                if addresses != told or not 0 <= age_ms < RENEW_AFTER_MS:
                    if await self._renewed():
                        told = addresses
                        failures = 0
                    else:
                        is_refused = isinstance(self._error, Denied)
                        longest_s = REFUSED_PAUSE_S if is_refused else POLL_S
                        backoff = Backoff(PAUSE_FIRST_S, longest_s)
                        failures = failures + 1
            await trio.sleep(backoff.pause_s(failures))

    async def _renewed(self) -> bool:
        is_renewed = False
        with contained("fleet.not_renewed"):
            try:
                await self.member.renew()
            except ControlError as failure:
                if str(failure) != str(self._error):
                    log.warning("fleet.not_renewed", why=str(failure), hint=failure.hint)
                self._error = failure
                return False
            self._error = None
            if registrar := self.registrar():
                registrar.follow_list()
                # The node may have crashed after updating the member list but before publishing.
                registrar.publish_list()
            is_renewed = True
        return is_renewed


def build(node: NodeContext) -> FleetService:
    host = FleetHost(
        home=node.home,
        database=node.database,
        me=node.me,
        members=node.trust.members,
        key=lambda: node.key,
        audit=lambda: node.audit,
        config=lambda: node.config,
        now_ms=wall_ms,
        reached_at=node.reached_at,
        access=partial(broker_access, node.secrets),
        call=node.call,
        running=node,
    )
    service = FleetService(host)
    broker = RegistrarBroker(host, service.registrar, lambda: node.links.brokers.sessions)
    server = RegistrarServer(node, service.registrar, broker)
    service.broker = broker
    service.server = server
    lookups = MemberLookups(node, host, service.member)
    node.fleet = lookups
    node.links.authenticator.ask_registrar.fill(server.answer)
    node.links.brokers.serve(server.serve)
    node.runs += broker.account.run, broker.mailboxes.run, broker.lists.run
    node.runs += broker.enforce_mail_quotas, server.run
    node.listening += service.keep_renewed, lookups.find_addresses
    node.warnings.append(service.warnings)
    return service


def build_offline(node: StoppedNode) -> FleetService:
    """Create the fleet service for a stopped node.

    The node's private key and secrets are only unlocked when they are first needed.
    """
    from akshi_mesh.process import passphrase
    from identity.files import load_key_asking

    @cache
    def opened_secrets() -> SecretsPort:
        structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # a command has no log
        found = node.home_hooks.secrets.open_broker(node)
        node.home_hooks.proxy.use(node.config, found)
        return found

    def addresses() -> tuple[Address, ...]:
        listen = node.config.mesh.listen
        return reached_at(listen) if listen else ()

    node.database.create(TABLES)
    return FleetService(
        FleetHost(
            home=node.home,
            database=node.database,
            me=node.me,
            members=node.trust.members,
            key=cache(partial(load_key_asking, node.home.path, passphrase.ask)),
            audit=lambda: node.audit,
            config=lambda: node.config,
            now_ms=wall_ms,
            reached_at=addresses,
            access=lambda url: broker_access(opened_secrets(), url),
            call=node.call,
        )
    )
