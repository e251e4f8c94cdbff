"""Look up fleet members for other features, and cache the results."""

from collections import OrderedDict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NoReturn

import trio

from akshi_mesh.api.errors import ControlError, Denied, PeerSilent
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.providers.mesh import Member
from akshi_mesh.features.fleet.host import FleetHost
from akshi_mesh.features.fleet.member import FleetMember
from akshi_mesh.features.fleet.registrar_client import LOOK_AT_REGISTRAR
from akshi_mesh.features.fleet.registrar_server import ADDRESS_S, SOURCE
from akshi_mesh.storage.hold import CONFIRM, AccessKind
from akshi_mesh.transport.broker_url import BrokerUrl
from identity.errors import IdentityError
from identity.keys import Did
from identity.membership import is_tag
from identity.trust import is_petname

FRESH_S: Final = 2.0  # an older result is only used while the registrar is unreachable
ASKING_S: Final = 5.0
AWAY_S: Final = 15.0  # after a failure, serve the cached result this long without retrying
POLL_S: Final = 3.0
AGAIN_S: Final = 60.0  # minimum interval between address lookups for one member
QUESTIONS_MAX: Final = 1_024  # LRU cache size


@dataclass(slots=True)
class _Lookup:
    members: Sequence[Member] = ()
    fresh_until: float = float("-inf")
    failure: ControlError | None = None  # why the last attempt failed
    asking: trio.Lock = field(default_factory=trio.Lock)


class MemberLookups:
    """Finds fleet members by name or tag, and caches the results.

    A failed lookup returns cached results or nothing. Call `require_registrar` to raise its error.
    """

    def __init__(self, node: NodeContext, host: FleetHost, member: FleetMember) -> None:
        self._node = node
        self._host = host
        self._member = member
        self._questions: OrderedDict[tuple[str, str], _Lookup] = OrderedDict()

    def broker_login(self, url: BrokerUrl) -> str:
        return self._host.login_at(url)

    async def members_with(self, tag: str) -> Sequence[Member]:
        """Return the fleet members with `tag`, plus the peers that were given that tag locally."""
        trust = self._node.trust
        own = self._host.members.own
        if tag == "*":
            return await self._ask("", "")
        found = {member.key: member for member in await self._ask(tag, "")} if is_tag(tag) else {}
        for key in trust.tagged(tag):
            if key not in found:
                found[key] = Member(key, self._node.name_of(key), trust.tags_of(key))
        if own is not None and tag in trust.own_tags():
            found[own.key] = Member(own.key, own.name, own.tags)
        return list(found.values())

    async def find_member(self, who: str) -> Member | None:
        """Return the fleet member whose name or DID is `who`, or None."""
        if self._host.enrolment is None:
            return None
        name = self._bare(who)
        try:
            key = self.member_named(name) if is_petname(name) else Did.parse(name).public_key
        except IdentityError:
            return None
        known = self._host.members.get(key) if key and key in self._node.router.is_linked else None
        if known is not None and name in (known.name, str(Did(known.key))):
            return Member(known.key, known.name, known.tags)  # it presented this on its link
        if (
            key
            and not is_petname(name)
            and (key == self._node.me or self._node.trust.has_entry(key))
        ):
            return None  # directly trusted peers must not depend on the registrar
        return next(iter(await self._ask("", name)), None)

    def member_named(self, who: str) -> bytes | None:
        """Return the public key of the fleet member or trusted peer named `who`, or None.

        This uses only what the node already knows, and makes no network request.
        """
        trust = self._node.trust
        own = self._host.members.own
        name = self._bare(who)
        question = self._questions.get(("", name))
        if own is not None and question and (found := self._valid(question.members)):
            return found[0].key
        if own is not None and "@" not in name and (fleet := trust.store.fleets.get(own.fleet)):
            who = fleet.name_of(name)
        with suppress(ControlError, IdentityError):
            key = trust.find(who)
            return key if trust.is_trusted(key) else None
        return None

    def require_registrar(self, who: str) -> None:
        """Raise an error if the last attempt to look up `who`, a member or ``@TAG``, failed.

        The error is Denied if the fleet's registrar refused the lookup, and otherwise PeerSilent.
        """
        asked = (who[1:], "") if who.startswith("@") else ("", self._bare(who))
        question = self._questions.get(asked)
        if self._host.enrolment is not None and question and (failure := question.failure):
            why = f"could not look up the name {who[:80]!r}: {failure}"
            raise (Denied if isinstance(failure, Denied) else PeerSilent)(
                why, hint=failure.hint or ""
            )

    def is_known_non_member(self, key: bytes) -> bool:
        """Return True if the node `key` is known not to be in any fleet that this node trusts.

        This node can only look up members of its own fleet. So the result is True only if it trusts
        no other fleet, and a cached lookup of `key` found no member.
        """
        enrolment = self._host.enrolment
        question = self._questions.get(("", str(Did(key))))
        if enrolment is None or question is None or question.failure or question.members:
            return False
        return self._node.trust.store.fleets.keys() == {enrolment.contact.fleet}

    async def find_addresses(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """In a brokerless fleet, keep looking up the addresses of members that are unreachable."""
        task_status.started()
        asked: dict[bytes, float] = {}
        while True:
            enrolment = self._host.enrolment
            if enrolment is None or enrolment.contact.brokers:
                await trio.sleep(AGAIN_S)
                continue
            now = trio.current_time()
            asked = {key: at for key, at in asked.items() if now - at < AGAIN_S}
            for link in self._node.links.links():
                if link.state != "up" and link.peer not in asked:
                    asked[link.peer] = now
                    await self.find_member(str(Did(link.peer)))
            await trio.sleep(POLL_S)

    def _bare(self, who: str) -> str:
        """Strip this fleet's suffix from a name such as ``gpu-7@acme``."""
        name, has_fleet, fleet_name = who.partition("@")
        fleet = self._node.trust.store.find_fleet(fleet_name) if has_fleet else None
        own = self._host.members.own
        return name if fleet and own and fleet.key == own.fleet else who

    async def _ask(self, tag: str, who: str) -> Sequence[Member]:
        if self._host.enrolment is None:
            return ()
        question = self._questions.setdefault((tag, who), _Lookup())
        self._questions.move_to_end((tag, who))
        if len(self._questions) > QUESTIONS_MAX:
            self._questions.popitem(last=False)
        with trio.move_on_after(ASKING_S):
            async with question.asking:
                if trio.current_time() >= question.fresh_until:
                    await self._refresh(question, tag, who)
        return self._valid(question.members)

    async def _refresh(self, question: _Lookup, tag: str, who: str) -> None:
        if question.members:
            question.fresh_until = trio.current_time() + AWAY_S
        if self._node.hold.holds(AccessKind.PEERS):
            question.failure = PeerSilent("this node is on hold", hint=CONFIRM)
            return
        # Set this first, so that it remains if the lookup is cancelled or times out.
        question.failure = PeerSilent("the registrar did not respond", hint=LOOK_AT_REGISTRAR)
        try:
            entries = await self._member.look_up(tag=tag, who=who)
        except Denied as refusal:
            question.failure = refusal
        except ControlError:
            pass
        else:
            question.failure = None
            now = trio.current_time()
            for entry in entries:
                if entry.addresses and entry.key != self._node.me:
                    self._node.addresses.suggest(
                        entry.key, *entry.addresses, source=SOURCE, until=now + ADDRESS_S
                    )
            question.members = [
                Member(entry.key, entry.name, frozenset(entry.tags)) for entry in entries
            ]
            question.fresh_until = now + FRESH_S if entries else now

    def _valid(self, members: Sequence[Member]) -> list[Member]:
        return [member for member in members if not self._host.members.is_revoked(member.key)]
