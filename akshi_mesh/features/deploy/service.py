"""Wire up the deployment sender and receiver, and resolve the target nodes of commands."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Final, assert_never

import trio

from akshi_mesh.api.code_review import CodeReview
from akshi_mesh.api.errors import BadRequest, Denied, NotFound, PeerSilent
from akshi_mesh.context.hooks import DeviceChange
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.trusted_nodes import as_grantee, hint_for_name, hint_for_tag
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.deploy.errors import ErrorExchange, errors_of
from akshi_mesh.features.deploy.installer import OrderInstaller
from akshi_mesh.features.deploy.messages import (
    DEPLOY,
    AgentErrors,
    DeployMessage,
    DeployOrder,
    DeployReport,
    OrderState,
    PackagePiece,
    pack,
    unpack,
)
from akshi_mesh.features.deploy.operations import Deployment, ReceivedOrder
from akshi_mesh.features.deploy.orders import HeldOrder, HeldOrders
from akshi_mesh.features.deploy.question import question_id
from akshi_mesh.features.deploy.receiver import DeployReceiver
from akshi_mesh.features.deploy.review import purge_line
from akshi_mesh.features.deploy.rights import DeployRights
from akshi_mesh.features.deploy.sender import DIALS_MAX, DeploySender
from akshi_mesh.features.deploy.store import SCHEMA
from akshi_mesh.features.deploy.tag_watcher import TagWatcher
from akshi_mesh.features.deploy.transfer import PackageFetcher
from akshi_mesh.features.deploy.view import DeploymentViews
from akshi_mesh.process.uploads import Uploads
from akshi_mesh.transport.errors import DialFailed
from identity.errors import Malformed
from sandbox.formats.hints import RunOn

if TYPE_CHECKING:
    from akshi_mesh.context.stopped_node import StoppedNode

TABLES: Final = SCHEMA
DIAL_S: Final = 5.0  # after this, a command treats a node as offline


@dataclass(eq=False, repr=False)
class StoppedDeploy:
    """The deploy operations that also work while the node is stopped."""

    rights: DeployRights

    def rights_changed(self) -> None:
        """Do nothing: a stopped node rechecks its pending deployments when it starts."""


@dataclass(eq=False, repr=False)
class DeployService(StoppedDeploy):
    """Manages a running node's outgoing and incoming deployments."""

    node: NodeContext
    sender: DeploySender
    receiver: DeployReceiver
    views: DeploymentViews
    exchange: ErrorExchange

    def rights_changed(self) -> None:
        self.receiver.poll_again()

    async def start(self, upload: str, to: Sequence[str]) -> Deployment:
        seen = await self.node.call(agents.preview, upload)
        if not to:
            raise BadRequest("specify the target nodes: --to NODE, or --to @TAG")
        names = await self._find(to)
        await self._dial(names)
        is_native = seen.tier == 2
        try:
            file = Uploads(self.node.home).path(upload)
            await self.sender.deploy(
                seen.name, seen.version, file, names, _tags_in(to), is_native=is_native
            )
        except OSError as failure:
            why = f"could not store the package: {failure.strerror}"
            raise BadRequest(why, hint="akshi-node doctor") from failure
        return self.views.of(self.sender.rollout(seen.name))

    async def rollback(self, agent: str, to: Sequence[str]) -> Deployment:
        names: dict[bytes, str] = {}
        tags: list[str] = []
        # Each argument is a group of its own, so a node that is named always goes back.
        for group in [[who] for who in to] or [[]]:
            found = await self._targets(agent, group)
            peers, more = self.sender.rollout(agent).with_newest(found, self._tags(agent, group))
            names |= {peer: found[peer] for peer in peers}
            tags += more
        await self._dial(names)
        await self.sender.roll_back(agent, list(names), tags)
        return self.views.of(self.sender.rollout(agent))

    async def remove(self, agent: str, to: Sequence[str]) -> Deployment:
        names = await self._targets(agent, to)
        await self._dial(names)
        await self.sender.remove(agent, names, self._tags(agent, to))
        return self.views.of(self.sender.rollout(agent))

    async def forget(self, agent: str, to: Sequence[str]) -> list[str]:
        names = await self._targets(agent, to)
        await self.sender.forget(agent, list(names), self._tags(agent, to))
        return list(names.values())

    async def status(self, agent: str | None, *, ask: bool) -> list[Deployment]:
        rollouts = self.sender.rollouts
        names = sorted(rollouts) if agent is None else [self.sender.rollout(agent).agent]
        if ask:
            await self.sender.refresh(names)
        views = (
            self.views if ask else replace(self.views, state_there=self.node.directory.state_there)
        )
        return [views.of(rollouts[name]) for name in names if name in rollouts]

    async def errors(self, who: str, agent: str) -> list[agents.LogLine]:
        if who.startswith("@"):
            raise BadRequest("specify a single node, not a tag", hint="akshi-node deploy status")
        peer, name = next(iter((await self._targets(agent, [who])).items()))
        await self._dial({peer: name})
        if peer not in self.node.router.is_linked:
            raise PeerSilent(f"{name} is not connected", hint="akshi-node peers")
        answer = await self.exchange.ask(peer, agent)
        if answer.errors is None:
            words = f"{_deployer(self.node, peer)} --agent {agent} --errors"
            why = f"{name} does not let this node read the errors of {agent}"
            raise Denied(why, hint=f"{RunOn.THAT_MACHINE} akshi-node deploy allow {words}")
        return [
            agents.LogLine(number, error.at_ms, error.task.hex(), error.kind, error.text, "")
            for number, error in enumerate(answer.errors, 1)
        ]

    def _tags(self, agent: str, to: Sequence[str]) -> list[str]:
        """Return the node tags given as `@TAG` in `to`.

        If `to` is empty, return all tags that `agent` is deployed to.
        """
        return _tags_in(to) if to else list(self.sender.rollout(agent).tags)

    def received(self) -> list[ReceivedOrder]:
        rows = sorted(self.receiver.orders.rows.values(), key=lambda row: row.changed_ms)
        return [
            ReceivedOrder(
                row.order.agent,
                self.node.name_of(row.peer),
                report.state.value,
                self._cause(row) if report.state == row.state else report.why,
                row.changed_ms,
            )
            for row, report in zip(rows, self.receiver.report_on(rows), strict=True)
        ]

    async def review(self, id: str, file: str | None, offset: int) -> CodeReview:
        info = await self.node.call(approvals.show, id)
        orders = self.receiver.orders
        for row in orders.rows.values() if approvals.has_code(info) else ():
            is_named = row.order.agent == info["agent"]
            if is_named and question_id(row.peer, row.order).hex() == info["task_id"]:
                package = orders.path(row.place, row.order.digest)
                try:
                    return await self.node.agent_host.review(info["agent"], package, file, offset)
                except (Malformed, OSError) as failure:
                    why = "the stored package is missing or damaged, so deny this request"
                    raise NotFound(why) from failure
        why = f"{info['id']} is not a pending request to install a package on this node"
        raise NotFound(why, hint="akshi-node approvals list")

    def _cause(self, row: HeldOrder) -> str:
        agent = row.order.agent
        is_gone = row.state == OrderState.REMOVED and agent not in self.node.agents
        if is_gone and self.node.agent_host.has_records(agent):  # a purge deletes them
            return f"its data was kept; to delete it: {purge_line(agent)}"
        return row.cause

    async def _find(self, to: Sequence[str]) -> dict[bytes, str]:
        """Resolve node names, DIDs and `@TAG`s to a {key: name} dict that excludes this node."""
        node = self.node
        names = dict[bytes, str]()
        for who in to:
            if who.startswith("@"):
                members = [m for m in await node.fleet.members_with(who[1:]) if m.key != node.me]
                if not members:
                    why = f"no other node has the tag {who[1:41]!r}"
                    raise NotFound(why, hint=hint_for_tag(node.trust, who[1:41]))
                names |= {m.key: m.name for m in sorted(members, key=lambda m: m.name)}
                continue
            key = None
            with suppress(NotFound):
                key = node.me if who == "self" else node.trust.find(who)
            if key == node.me:
                raise BadRequest(
                    "cannot deploy to this node itself; pass the package to `agents add` instead"
                )
            if key is not None and node.trust.has_entry(key):
                names[key] = node.name_of(key)
            elif (member := await node.fleet.find_member(who)) and member.key != node.me:
                names[member.key] = member.name
            elif key is not None and node.trust.is_trusted(key):
                names[key] = node.name_of(key)
            else:
                node.fleet.require_registrar(who)
                why = f"no trusted node is named {who[:80]!r}"
                raise NotFound(why, hint=hint_for_name(node.trust, who))
        return names

    async def _targets(self, agent: str, to: Sequence[str]) -> dict[bytes, str]:
        """Return {key: name} for the nodes that `agent` was deployed to and that match `to`.

        `to` lists node names, DIDs and `@TAG`s; if it is empty, all nodes match. A node's name
        matches even if that node is no longer trusted.
        """
        known = {peer: target.name for peer, target in self.sender.rollout(agent).targets.items()}
        found = {peer: name for peer, name in known.items() if not to or name in to}
        for who in (who for who in to if who not in found.values()):
            among = {peer: known[peer] for peer in await self._find([who]) if peer in known}
            if not among:
                why = f"{agent} was not deployed to {who[:80]}"
                raise NotFound(why, hint=f"akshi-node deploy status {agent}")
            found |= among
        return found

    async def _dial(self, names: dict[bytes, str]) -> None:
        async def dial(peer: bytes) -> None:
            with suppress(DialFailed):
                await self.node.links.reach(peer)

        with trio.move_on_after(DIAL_S):
            async with trio.open_nursery() as nursery:
                for peer in list(filter(self.node.trust.may_dial, names))[:DIALS_MAX]:
                    nursery.start_soon(dial, peer)


def _tags_in(to: Sequence[str]) -> list[str]:
    return [who[1:] for who in to if who.startswith("@")]


def _deployer(node: NodeContext, peer: bytes) -> str:
    """Return how the owner of `peer` should refer to this node in a command such as `trust add`.

    This is this node's DID, or `FLEET --tag TAG` if this node is in a fleet and has no trust entry
    for `peer`.
    """
    return str(node.did) if node.trust.has_entry(peer) else as_grantee(node.trust, node.did)


def build(node: NodeContext) -> DeployService:
    def send(peer: bytes, message: DeployMessage) -> bool:
        return node.links.send(peer, DEPLOY, pack(message))

    def take(peer: bytes, body: bytes) -> None:
        match message := unpack(body):
            case DeployOrder():
                receiver.take(peer, message)
            case DeployReport():
                sender.take(peer, message)
            case PackagePiece():
                (sender.server if message.data is None else fetcher).take(peer, message)
            case AgentErrors():
                exchange.take(peer, message)
            case _:
                assert_never(message)

    is_linked = node.router.is_linked.__contains__
    rights = DeployRights(node.database, node.audit, node.trust)
    fetcher = PackageFetcher(send, node.router.is_in_transit)
    receiver, exchange = _receiver(node, rights, fetcher)
    sender = DeploySender(
        node.database,
        node.audit,
        node.home.sent_packages_path,
        send=send,
        is_linked=is_linked,
        need=node.links.need,
        now_ms=node.trust.now_ms,
        is_gone=lambda peer: not node.trust.may_dial(peer),
    )
    node.deploy = sender
    node.router.on_message[DEPLOY] = take
    node.observers.append(sender)
    node.links.demand.reasons.append(lambda peer: peer in sender.dialled)
    node.runs += sender.run, receiver.run, exchange.run
    _follow_tags(node, sender)
    views = DeploymentViews(
        me=partial(_deployer, node),
        is_linked=is_linked,
        release_of=node.mesh.support.release_of,
    )
    return DeployService(rights, node, sender, receiver, views, exchange)


def _deployed_by(node: NodeContext, orders: HeldOrders, peer: bytes) -> Iterator[DeviceChange]:
    for row in orders.rows.values():
        agent = row.order.agent
        if row.peer == peer and row.source and agent in node.agents:
            yield DeviceChange(f"deployed the agent {agent}", f"akshi-node agents remove {agent}")


def _follow_tags(node: NodeContext, sender: DeploySender) -> None:
    watcher = TagWatcher(sender, node.me, lambda tag: node.fleet.members_with(tag))
    node.trust.listen(lambda _before, _after: watcher.poll_soon())
    node.trust.members.listen(lambda _key: watcher.poll_soon())
    node.hooks.on_member_seen.append(watcher.poll_soon)
    node.runs.append(watcher.run)


def _receiver(
    node: NodeContext, rights: DeployRights, fetcher: PackageFetcher
) -> tuple[DeployReceiver, ErrorExchange]:
    approvals = node.ports.approvals
    assert approvals is not None, "each node has approvals"
    orders = HeldOrders(node.database, node.audit, node.home.packages_path / ".received")
    installer = OrderInstaller(
        node,
        orders,
        rights,
        fetcher,
        approvals,
        lambda place: receiver.tell(place),
    )
    receiver: DeployReceiver = DeployReceiver(
        orders,
        rights,
        send=fetcher.send,
        execute_order=installer.execute_order,
        report_on=installer.report_on,
        withdraw=approvals.withdraw,
        sponsor_of=node.trust.sponsor_of,
        now_ms=node.trust.now_ms,
    )
    node.trust.listen(lambda _before, _after: receiver.poll_again())
    node.trust.members.listen(lambda key: None if rights.may_ask(key) else receiver.poll_again())
    node.hooks.device_changes.append(partial(_deployed_by, node, orders))
    collect = partial(errors_of, node)
    return receiver, ErrorExchange(
        fetcher.send, may_read=installer.may_read_errors, collect=collect
    )


def build_offline(node: StoppedNode) -> StoppedDeploy:
    return StoppedDeploy(DeployRights(node.database, node.audit, node.trust))
