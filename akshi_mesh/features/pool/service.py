"""Wire up the sender and member sides of pools."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import KW_ONLY, dataclass
from typing import Final

import trio

from akshi_mesh.api.errors import NotFound
from akshi_mesh.api.shapes import PoolInfo
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.trusted_nodes import TrustedNodes, as_grantee, hint_for_tag
from akshi_mesh.features.pool import explanations
from akshi_mesh.features.pool.departures import Departures
from akshi_mesh.features.pool.member import DRAINED, PoolMember
from akshi_mesh.features.pool.messages import POOL, RoomMessage
from akshi_mesh.features.pool.offers import Offers
from akshi_mesh.features.pool.operations import DrainState
from akshi_mesh.features.pool.placer import Placer
from akshi_mesh.features.pool.search import MemberSearch
from akshi_mesh.process.machine_clock import now
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.errors import BrokerLost
from identity.keys import Did
from sync.tasks.lists import count_unsettled
from sync.tasks.pool_outcomes import PoolTally
from sync.tasks.pools import OrderQueue, OrderTable, node_of
from sync.tasks.views import TaskView

TABLES: Final = (DRAINED,)
POLL_S: Final = 0.25  # polling interval while draining
RESULTS_S: Final = 10.0  # wait for the last acknowledgments; senders may be offline for days


@dataclass(eq=False, repr=False)
class PoolService:
    """Lets the owner pause and resume this node's participation in task pools.

    It also explains why a task that this node sent to a pool has not been assigned to a member.
    """

    member: PoolMember
    placer: Placer
    orders: OrderTable
    _: KW_ONLY
    trust: TrustedNodes
    did: Did
    broker_errors: Callable[[], Mapping[BrokerUrl, BrokerLost | None]]

    async def drain(self, *, wait_s: float) -> DrainState:
        self.member.set_draining(is_draining=True)
        with trio.move_on_after(wait_s):
            results_s = 0.0
            while (state := self._state()).is_draining and results_s < RESULTS_S:
                if not (state.tasks or state.results):
                    break
                results_s = 0.0 if state.tasks else results_s + POLL_S
                await trio.sleep(POLL_S)
        return self._state()

    def is_draining(self) -> bool:
        return self.member.is_draining

    def resume(self) -> DrainState:
        self.member.set_draining(is_draining=False)
        return self._state()

    def _state(self) -> DrainState:
        return DrainState(self.member.is_draining, *count_unsettled(self.member.database))

    def warnings(self) -> Iterator[str]:
        if self.member.is_draining:
            yield (
                "this node is not accepting pool tasks; to accept them again: akshi-node fleet "
                "resume"
            )

    def infos(self) -> Iterator[PoolInfo]:
        tasks = self.placer.mesh.tasks
        backlogs = tasks.views.lists.pool_backlogs()
        tallies = tasks.placing.outcomes.by_pool
        now_ms = self.placer.clock().wall_ms
        for pool in sorted({*backlogs, *tallies}):
            assigned, waiting, oldest_ms = backlogs.get(pool, (0, 0, None))
            tally = tallies.get(pool, PoolTally())
            yield {
                "name": node_of(pool),
                "waiting": waiting,
                "waiting_s": max(0, now_ms - (oldest_ms or now_ms)) / 1_000,
                "assigned": assigned,
                "completed": tally.completed,
                "failed": tally.failed,
                "last_failed": tally.last_failed.hex(),
            }

    def require(self, tag: str) -> None:
        """Raise NotFound if no known node has `tag`.

        The check is skipped if this node trusts a fleet, where a node with the tag may join later.
        """
        if not (self.trust.store.fleets or self.trust.tagged(tag) or tag in self.trust.self_tags):
            raise NotFound(explanations.EMPTY + tag, hint=self._hint_for_empty(tag))

    def _hint_for_empty(self, tag: str) -> str:
        how = "" if self.trust.store.fleets else "tag each node, with self as PEER for this one: "
        return how + hint_for_tag(self.trust, tag)

    def could_prefetch(self, agent: str) -> bool:
        return self.placer.could_prefetch(agent)

    def explain(self, view: TaskView) -> tuple[str, str]:
        """Return why a pool task is still unassigned, and a hint."""
        order = self.orders.get(view.id)
        why = view.reason
        queue = OrderQueue(view.peer, view.agent)
        if order is not None and order.is_behind:
            return "an earlier task in its conversation has not been assigned to a member yet", ""
        if order is not None and order.home is not None:
            name = self.placer.name_of(order.home)
            return f"its conversation is with {name}, which is not linked", "akshi-node peers"
        obstacle = explanations.stored_obstacle(why)
        if order is not None and self.placer.has_searched(queue):
            standings = self.placer.standings(queue)
            why = explanations.why_unplaced(queue, standings)
            obstacle = explanations.obstacle_of(standings)
        grant = f"akshi-node trust add {as_grantee(self.trust, self.did)} --allow a2a:{view.agent}"
        hint = explanations.remedy(
            queue, obstacle, grant=grant, fill=self._hint_for_empty(queue.tag)
        )
        errors = [error for url, error in self.broker_errors().items() if not url.is_iroh]
        if order is not None and obstacle is explanations.NoResponseReason.ABSENT and all(errors):
            for error in filter(None, errors):  # this node is offline, so the members may be fine
                return f"{why}; {error}", error.hint or ""
        return why, hint


def build(node: NodeContext) -> PoolService:
    def send(peer: bytes, message: RoomMessage) -> None:
        if peer == node.me:
            take(peer, message)
        elif peer in node.router.is_linked:
            node.links.send(peer, POOL, message.encode())

    def take(peer: bytes, message: RoomMessage) -> None:
        (member.asked if message.room is None else placer.answered)(peer, message)

    offers = Offers(
        node.me,
        agents=node.agents,
        own_tags=node.trust.own_tags,
        is_free=lambda agent: member.room(agent).is_free,
    )
    member: PoolMember = PoolMember(
        node.database,
        node.mesh.tasks.receiver,
        node.tasks.received,
        agents=node.agents,
        capacity=node.agent_host.capacity_of,
        prefetch_capacity=node.agent_host.prefetch_capacity_of,
        may_ask=lambda peer, agent: peer == node.me or node.trust.covers(peer, "a2a", agent),
        answer=send,
        on_change=offers.room_changed,
        lacks=lambda agent: (
            node.hold.delays(node.agents.get(agent)) or node.agent_host.lacks_of(agent)
        ),
        failures=node.agent_host.failures_of,
    )
    placer = _build_placer(node, offers, send)
    service = PoolService(
        member,
        placer,
        node.tasks.orders,
        trust=node.trust,
        did=node.did,
        broker_errors=node.links.brokers.errors,
    )
    node.mesh.tasks.receiver.why_not_free.fill(member.why_not_free)
    node.mesh.tasks.receiver.on_load.fill(member.load_changed)
    node.router.on_message[POOL] = lambda peer, body: take(peer, RoomMessage.decode(body))
    node.links.brokers.serve(offers.serve)
    node.trust.listen(lambda _before, _after: placer.members_changed())
    node.trust.members.listen(
        lambda key: offers.regroup() if key == node.me else placer.members_changed()
    )
    node.observers.append(placer)
    node.runs += member.run, placer.run, _build_departures(node).run
    node.warnings += service.warnings, offers.warnings
    node.pool = service
    return service


def _build_departures(node: NodeContext) -> Departures:
    trust = node.trust

    def is_out(key: bytes) -> bool:
        return key != node.me and not trust.is_trusted(key)

    def is_revoked(key: bytes) -> bool:
        return is_out(key) and (trust.store.is_revoked(key) or trust.members.is_revoked(key))

    def is_removed(key: bytes) -> bool:
        # An entry or a membership that has only expired can be renewed.
        may_renew = trust.store.get(key) or (trust.members.last_of(key) and trust.may_dial(key))
        return is_out(key) and not may_renew

    def has_lapsed(key: bytes) -> bool:
        # A member renews its own membership, and a wrong clock may be corrected.
        is_member = trust.members.last_of(key) and trust.may_dial(key)
        return is_out(key) and not is_member and not trust.may_return(key)

    departures = Departures(node.mesh, is_revoked, is_removed, now, has_lapsed, trust.may_dial)
    node.mesh.tasks.on_trust_lost.fill(departures.trust_changed.notify)
    trust.listen(lambda _before, _after: departures.trust_changed.notify())
    trust.members.listen(lambda _key: departures.trust_changed.notify())
    return departures


def _build_placer(
    node: NodeContext, offers: Offers, ask: Callable[[bytes, RoomMessage], None]
) -> Placer:
    async def member_list(tag: str) -> set[bytes]:
        return {
            *(member.key for member in await node.fleet.members_with(tag)),
            *node.trust.tagged(tag),
        }

    def tags_of(key: bytes) -> frozenset[str]:
        trust = node.trust
        return trust.own_tags() | trust.self_tags if key == node.me else trust.tags_of(key)

    search = MemberSearch(
        offers,
        me=node.me,
        linked=node.router.is_linked,
        member_list=member_list,
        reach=node.links.reach,
        start=lambda work: placer.start(work),  # constructed next
    )
    placer: Placer = Placer(
        node.mesh,
        me=node.me,
        linked=node.router.is_linked,
        tags_of=tags_of,
        may_dial=node.trust.may_dial,
        may_join=lambda: bool(node.trust.store.fleets),
        name_of=node.name_of,
        ask=ask,
        search=search,
        clock=now,
        need=node.links.need,
        is_deploying=lambda key, agent: node.deploy.may_reach(key, node.trust.tags_of(key), agent),
    )
    node.links.demand.reasons.append(placer.failover.is_watched)
    return placer
