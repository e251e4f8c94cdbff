"""Approval services of several nodes, with links that deliver immediately and in order."""

from pathlib import Path
from unittest.mock import AsyncMock

import trio
import trio.testing

from akshi_mesh.config.model import ApprovalConfig
from akshi_mesh.features.approvals.operators import Operators
from akshi_mesh.features.approvals.remote import RemoteApproval
from akshi_mesh.features.approvals.rules import RuleFile
from akshi_mesh.features.approvals.service import ApprovalService
from identity.envelope import Envelope, open_envelope
from identity.keys import Did, SigningKey
from identity.trust import TrustStore
from sandbox.rules.approvals import Approval, Decision, Question
from tests.akshi_mesh.features.approvals.local_world import ALICE, BOB, MALLORY, ME, World
from tests.sandbox.questions import question

NETWORK = "test"
NODE = ME  # the requester; ALICE and BOB are its operators


class Site:
    """The approval service of one node, linked to others by `Net`."""

    def __init__(self, net: Net, key: SigningKey, operators: tuple[SigningKey, ...]) -> None:
        self.net, self.key = net, key
        self.world = World()
        self.config = ApprovalConfig(tuple(operator.did for operator in operators))
        self.trusted = {other.public_key for other in (ME, ALICE, BOB, MALLORY)}
        self.store = TrustStore()  # holds names and own devices
        self.rules = RuleFile(Path("/nowhere/runtime.toml"))
        self.room = True
        self.client = ""  # the API client that sent the tasks
        self.start()

    def start(self) -> None:
        """Restart the node with the same store."""
        self.service = ApprovalService(
            self.world.database,
            self.world,
            Operators(self, self.config),
            key=self.key,
            network=NETWORK,
            is_trusted=self.trusted.__contains__,
            send=self._send,
            clock=self.net.world.moment,
            stored_ms=0,
            settled_ms=lambda: self.net.world.wall_ms - self.net.step_ms,
            nonce=lambda: self.world.draw(16),
            draw=self.world.draw,
            name_of=lambda key: "self" if key == self.key.public_key else str(Did(key)),
            key_of=lambda who: Did.parse(who).public_key,
            client_of=lambda _: self.client,
            rules=self.rules,
            rules_by=AsyncMock(return_value=[]),
        )

    def has_entry(self, key: bytes) -> bool:
        return key in self.trusted

    def _send(self, peer: bytes, _: int, data: bytes) -> bool:
        return self.room and self.net.carry(self.key.public_key, peer, data)


class Net:
    """Links that deliver immediately and in order, and record their messages."""

    def __init__(self) -> None:
        self.world = World()
        self.sites: dict[bytes, Site] = {}
        self.links: set[frozenset[bytes]] = set()
        self.carried: list[tuple[bytes, bytes, bytes]] = []
        self.refused: list[str | None] = []
        self.step_ms = 0  # the size of the latest clock jump

    def site(self, key: SigningKey, *operators: SigningKey) -> Site:
        self.sites[key.public_key] = Site(self, key, operators)
        return self.sites[key.public_key]

    def link(self, one: SigningKey, two: SigningKey) -> None:
        self.links.add(frozenset((one.public_key, two.public_key)))
        self.sites[one.public_key].service.link_up(two.public_key)
        self.sites[two.public_key].service.link_up(one.public_key)

    def cut(self, one: SigningKey, two: SigningKey) -> None:
        self.links.remove(frozenset((one.public_key, two.public_key)))
        self.sites[one.public_key].service.link_down(two.public_key)
        self.sites[two.public_key].service.link_down(one.public_key)

    def carry(self, sender: bytes, receiver: bytes, data: bytes) -> bool:
        if frozenset((sender, receiver)) not in self.links:
            return False
        self.carried.append((sender, receiver, data))
        self.refused.append(self.deliver(sender, receiver, data))
        return True

    def deliver(self, sender: bytes, receiver: bytes, data: bytes) -> str | None:
        """Open an envelope for the receiver and check its author, as the mesh does."""
        opened = self.open(receiver, data)
        assert opened.author == sender, "the mesh refuses envelopes of others"
        return self.sites[receiver].service.take(sender, opened)

    def open(self, receiver: bytes, data: bytes) -> Envelope:
        return open_envelope(data, network=NETWORK, me=receiver, now_ms=self.world.wall_ms)


class Asking:
    def __init__(self, site: Site, nursery: trio.Nursery, **changes: object) -> None:
        self.decision: Decision | None = None
        nursery.start_soon(self._ask, site, question(**changes))

    async def _ask(self, site: Site, asked: Question) -> None:
        self.decision = await site.service.local.ask(asked)


async def settle() -> None:
    await trio.testing.wait_all_tasks_blocked()


def seen(site: Site) -> RemoteApproval:
    (one,) = site.service.remote.all()
    return one


def row(site: Site) -> Approval:
    (one,) = site.service.local.table.open()
    return one


def answered(site: Site, *, approves: bool = True, note: str = "") -> RemoteApproval:
    one = seen(site)
    return site.service.remote.answer(
        one.peer,
        one.approval.id,
        approves=approves,
        subject=one.approval.subject.hash,
        note=note,
    )


def service_with_history() -> ApprovalService:
    """Return a real service over an in-memory database, with three approval requests."""
    site = Net().site(NODE)
    table = site.service.local.table
    with site.world.database.transaction():
        for number, id in enumerate(("00112233aabbccdd", "77aa000011112222", "ffff000011112222")):
            asked = question(task_id=b"\xab" * 32, number=number)
            table.save(Approval.asked(f"apr-{id}", asked, now_ms=site.world.wall_ms))
    return site.service
