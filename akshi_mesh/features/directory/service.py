"""List the agents that a caller may use: local ones, and those that peers report."""

from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, replace
from typing import Final

import trio

from akshi_mesh.api.errors import NotFound
from akshi_mesh.api.operation import OWNER, Caller
from akshi_mesh.api.readiness import readiness
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.providers import Providers
from akshi_mesh.context.providers.mesh import Member
from akshi_mesh.context.trusted_nodes import TrustedNodes, hint_for_name, hint_for_tag
from akshi_mesh.features.directory.exchange import NO_LINK, DirectoryExchange
from akshi_mesh.features.directory.messages import DIRECTORY
from akshi_mesh.features.directory.operations import (
    TAG_S,
    AgentHealth,
    AgentListing,
    ListedAgent,
    Machine,
)
from akshi_mesh.features.directory.profiles import CARDS, AgentProfiles
from akshi_mesh.features.directory.sightings import SIGHTINGS, Sightings
from akshi_mesh.features.directory.survey import MachineSurvey, ask_all, unasked
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.transport.errors import DialFailed
from akshi_mesh.transport.limits import THROUGH
from akshi_mesh.transport.links import Links
from identity.keys import Did
from sandbox.audit import AuditEvent
from sandbox.formats.a2a.profile import Profile

TABLES: Final = (CARDS, SIGHTINGS)
FRESH_S: Final = 1.0  # cache lifetime for API clients, since anyone can request a card
DIAL_S: Final = 8.0  # after this, a member counts as offline
NOT_ASKED: Final = f"the node was not queried: the {TAG_S:g} s time limit for all nodes ran out"
BRIEF_S: Final = 0.5  # extra wait to find out why a task is still pending


@dataclass(eq=False, repr=False)
class DirectoryService:
    """Lists the agents on this node and its peers.

    `linked` holds the keys of the connected peers.
    """

    profiles: AgentProfiles
    exchange: DirectoryExchange
    trust: TrustedNodes
    _: KW_ONLY
    me: bytes
    linked: set[bytes]  # the keys of the connected peers
    health: Callable[[], Mapping[str, AgentHealth]]  # of this node's agents
    links: Links
    providers: Providers
    sightings: Sightings

    def __post_init__(self) -> None:
        self.survey = MachineSurvey(self._machine)

    async def listings(self, caller: Caller, node: str | None) -> list[AgentListing]:
        """Return the agents that `caller` may use on `node`, or on all nodes if it is None.

        Raises:
            NotFound: no trusted node has this name, or `caller` may not use any agent there.
        """
        if node is not None and caller.client is None and (members := await self._members(node)):
            machines = await ask_all(members, self._machine, within_s=TAG_S)
            return [
                AgentListing(
                    machine.name,
                    machine.agents,
                    NOT_ASKED if machine.state == "unasked" else machine.why,
                    machine.state == "absent",
                )
                for machine in machines
            ]
        if node is None:
            on_file = (entry.public_key for entry in self.trust.store)
            known = dict.fromkeys((self.me, *on_file, *sorted(self.linked)))
        else:
            known = {self._find(node): None}
        keys = [key for key in known if key and self._may_ask(caller, key)]
        if node is not None and not keys:
            if caller.client is None:
                self.providers.fleet.require_registrar(node)
            hint = hint_for_name(self.trust, node) if caller.agents is None else ""
            raise NotFound(f"no trusted node is named {node[:80]!r}", hint=hint)
        found: dict[bytes, AgentListing] = {}

        async def add(key: bytes) -> None:
            found[key] = await self._listing(
                caller, key, "self" if key == self.me else self.trust.name_of(key)
            )

        async with trio.open_nursery() as nursery:
            for key in keys:
                nursery.start_soon(add, key)
        return [found[key] for key in keys]

    async def member_list(self) -> list[Member]:
        """Return this node, its peers, and the members of its fleet."""
        on_file = (entry.public_key for entry in self.trust.store)
        keys = [key for key in (*on_file, *self.linked) if self.trust.is_trusted(key)]
        found = {key: Member(key, self.trust.name_of(key), self.trust.tags_of(key)) for key in keys}
        found |= {
            member.key: self._named(member)
            for member in await self.providers.fleet.members_with("*")
        }
        found[self.me] = Member(self.me, "self", self.trust.own_tags())
        return list(found.values())

    async def _members(self, node: str) -> list[Member]:
        """Resolve `@TAG` or a fleet member's name to nodes. Return [] for an ordinary peer.

        Raises:
            NotFound: no node has the tag.
        """
        if node.startswith("@"):
            tagged = await self.providers.fleet.members_with(node[1:])
            if not tagged:
                why = f"no node has the tag {node[1:80]!r}"
                raise NotFound(why, hint=hint_for_tag(self.trust, node[1:80]))
            return sorted(map(self._named, tagged), key=lambda member: member.name)
        key = self._find(node)
        if key == self.me or (key and self.trust.store.is_on_file(key)):
            return []
        found = await self.providers.fleet.find_member(str(Did(key)) if key else node)
        key = key or self.providers.fleet.member_named(node) or b""
        if found is None and key and self.trust.store.fleets and self.trust.members.get(key):
            # The registrar is offline, but this member has presented its membership before.
            found = Member(key, self.trust.name_of(key), self.trust.tags_of(key))
        return [self._named(found)] if found else []

    def _named(self, member: Member) -> Member:
        """Return `member` with its local name: `self` for this node, or its name in the trust file.

        A node that is not in the trust file is returned unchanged.
        """
        if member.key == self.me:
            return member._replace(name="self")
        if self.trust.store.is_on_file(member.key):
            return member._replace(name=self.trust.name_of(member.key))
        return member

    async def _machine(self, member: Member) -> Machine:
        """Ask a node for its agents, connecting to it first if necessary."""
        key = member.key
        machine = unasked(member)
        if key != self.me and key not in self.linked and (failure := await self._dial(key)):
            return replace(machine, state="absent", why=str(failure), hint=failure.hint or "")
        listing = await self._listing(OWNER, key, member.name)
        machine = replace(machine, agents=listing.agents, why=listing.why)
        if key == self.me:
            return replace(machine, state="here")
        link = self.links.info(key)
        if link.state != "up":
            return replace(machine, state="absent")
        machine = replace(machine, state="linked")
        if link.via:
            return replace(machine, way="neighbour", via=self.trust.name_of(link.via))
        if link.address and link.address.startswith(THROUGH) and not link.is_direct_over_iroh:
            return replace(machine, way="broker", via=link.address.removeprefix(THROUGH))
        return replace(machine, way="direct")

    async def _dial(self, key: bytes) -> DialFailed | None:
        with trio.move_on_after(DIAL_S):
            try:
                await self.links.reach_once(key)
            except DialFailed as failure:
                return failure
            return None
        return DialFailed(f"the node did not respond within {DIAL_S:g} s")

    def last_seen_ms(self, peer: bytes) -> int | None:
        return self.sightings.seen_ms(peer)

    def keep_card(self, agent: str, card: Profile) -> None:
        self.profiles.keep_card(agent, card)

    def card_of(self, agent: str) -> Profile:
        return self.profiles.card_of(agent)

    def state_there(self, peer: bytes, agent: str) -> str:
        health = self.exchange.health_of(peer).get(agent)
        return "" if health is None else health.state

    async def ask_briefly(self, peer: bytes) -> None:
        with trio.move_on_after(BRIEF_S):
            await self.exchange.ask(peer, age_s_max=FRESH_S)

    def _find(self, node: str) -> bytes:
        """Return a node's public key, or empty bytes if it is unknown."""
        try:
            return self.me if node == "self" else self.trust.find(node)
        except NotFound:
            return b""

    def _may_ask(self, caller: Caller, key: bytes) -> bool:
        if key != self.me and not self.trust.is_trusted(key):
            return False
        nodes = {(right.scope or "*").partition("/")[0] for right in caller.agents or ()}
        return caller.agents is None or bool(nodes & {"*", str(Did(key))})

    async def _listing(self, caller: Caller, key: bytes, node: str) -> AgentListing:
        did = str(Did(key))

        def is_allowed(agent: str) -> bool:
            return caller.may_send_to(f"{did}/{agent}")

        if key == self.me:
            agents = await self.profiles.of(is_allowed)
            why = ""
        else:
            age_s_max = 0.0 if caller.client is None else FRESH_S
            agents, why = await self.exchange.ask(key, age_s_max=age_s_max)
        health: Mapping[str, AgentHealth] = {}
        if caller.agents is None:  # API clients must not see other callers' load
            health = self.health() if key == self.me else self.exchange.health_of(key)
        listed = tuple(
            ListedAgent(
                f"{node}/{name}",
                profile.description,
                profile.skills,
                health.get(name),
                caller.agents is None and self.providers.documents.is_own_agent(key, name),
                bool(profile.schemas),
                **profile.parsed_schemas,
            )
            for name, profile in agents.items()
            if is_allowed(name)
        )
        is_absent = why == NO_LINK
        seen_ms = self.last_seen_ms(key) if is_absent and caller.client is None else None
        return AgentListing(node, listed, why, is_absent, seen_ms)


def build(node: NodeContext) -> DirectoryService:
    def health() -> dict[str, AgentHealth]:
        is_draining = node.pool.is_draining()
        return {
            info["name"]: AgentHealth(
                "draining" if is_draining and info["state"] == "ready" else readiness(info),
                info["version"],
                info["tasks_running"] + info["tasks_parked"],
                info["tasks_waiting"],
                info["tasks_parked"],
            )
            for info in node.agent_host.infos()
        }

    def is_stopped(agent: str) -> bool:
        found = health().get(agent)
        return found is None or found.state == "stopped"

    def note(agent: str, origin: str) -> None:
        node.audit.note(AuditEvent.AGENT, subject=agent, code="card", detail=origin, agent=agent)

    async def offered(peer: bytes) -> dict[str, Profile]:
        return await profiles.of(lambda agent: node.trust.covers(peer, "a2a", agent))

    profiles = AgentProfiles(
        node.database,
        node.agents,
        node.http,
        is_stopped=lambda agent: is_stopped(agent) or node.hold.delays(node.agents.get(agent)),
        note=note,
        cleaned=node.cleaned_for_others,
    )
    exchange = DirectoryExchange(
        lambda peer, body: node.links.send(peer, DIRECTORY, body), offered, health
    )
    node.router.on_message[DIRECTORY] = exchange.take
    sightings = Sightings(node.database, node.mesh.support.release_of, wall_ms)
    node.observers += exchange, sightings
    node.trust.listen(lambda _before, _after: exchange.forget(node.trust.is_trusted))
    node.runs += profiles.run, exchange.run, sightings.run
    service = DirectoryService(
        profiles,
        exchange,
        node.trust,
        me=node.me,
        linked=node.router.is_linked,
        health=health,
        links=node.links,
        providers=node,
        sightings=sightings,
    )
    node.runs.append(service.survey.run)
    node.directory = service
    return service
