"""Nodes with real engines, databases and envelopes, on virtual time. Their agents only sleep."""

import random
from collections import Counter
from contextlib import asynccontextmanager

import trio

from akshi_mesh.features.pool.departures import Departures
from akshi_mesh.features.pool.member import PoolMember
from akshi_mesh.features.pool.messages import POOL, RoomMessage
from akshi_mesh.features.pool.placer import Placer
from akshi_mesh.features.pool.search import MemberSearch
from akshi_mesh.transport.errors import DialFailed
from identity.envelope import Author
from identity.keys import SigningKey
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.journal.engine import JournalEngine
from sync.journal.store import JournalStore
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.tasks.engine import TaskEngine
from sync.tasks.events import AgentReady, AttemptEnded, TaskHeld
from sync.tasks.messages import Completed, Failed, text_parts
from sync.tasks.pools import pool_key
from sync.tasks.schema import SCHEMA
from sync.tasks.sender import NewTask
from sync.tasks.store import TaskStore
from tests.databases import empty_database
from tests.sync.engine_node import Everything, Heard

ONE_WAY_S = 0.005
WORK_S = 1.0
GPU = pool_key("gpu")


def now():
    return Moment(trio.current_time(), 1_800_000_000_000 + int(1000 * trio.current_time()))


class Site(Heard, Everything):
    """One node. `tags` are its tags as others see them; `claims` are keys that claim its offers."""

    def __init__(self, world, name, tags, capacity):
        super().__init__()
        self.world, self.name, self.tags, self.capacity = world, name, set(tags), capacity
        key = SigningKey.from_seed(name.encode().ljust(32))
        self.me, self.dice = key.public_key, random.Random(name)
        self.author = Author(key, network="n", nonce=lambda: self.dice.randbytes(16))
        self.database = empty_database((*SCHEMA, *JOURNALS_SCHEMA))
        self.linked, self.claims, self.dialled = set(), set(), []
        self.agents, self.gives_right, self.is_in_fleet = {"clerk"}, True, False
        self.lacks, self.is_broken, self.failures = False, False, (0, 0.0)
        self.is_frozen, self.told = False, Counter()
        self.revoked, self.removed, self.deploying = set(), set(), set()
        self.scope, self.held = trio.CancelScope(), []
        self.ahead = 0  # tasks that may wait for a slot, as if the agent's tasks were short
        self.delay_s = ONE_WAY_S  # of the messages that this node sends

    async def run(self, *, task_status):
        self.store, self.changed_event = TaskStore(self.database), trio.Event()
        self.inbox, messages = trio.open_memory_channel(10_000)
        epoch, common = self.dice.randbytes(16), {"policy": self, "random": self.dice}
        names = {"me": self.me, "network": "n"}
        tables = JournalStore(self.database, network="n")
        self.engine = SyncEngine(
            epoch=epoch,
            database=self.database,
            tasks=TaskEngine(store=self.store, author=self.author, **common),
            journals=JournalEngine(tables, run=epoch, authors={}.get, now=now(), **names, **common),
            output=self,
            clock=now,
            **names,
        )
        self._build_pools()
        with trio.CancelScope() as self.scope:
            async with trio.open_nursery() as self.nursery:
                self.engine.link_up(self.me)
                for task_id in self.held:
                    self.engine.handle_task_event(TaskHeld(task_id))
                self.engine.handle_task_event(AgentReady("clerk"))
                await self.nursery.start(self.member.run)
                await self.nursery.start(self.placer.run)
                await self.nursery.start(self.departures.run)
                self.nursery.start_soon(self._receive, messages)
                task_status.started()
                while True:
                    with trio.move_on_at(self.engine.tasks.deadline):
                        await self.changed_event.wait()
                    self.changed_event = trio.Event()
                    if self.engine.tasks.deadline <= trio.current_time():
                        self.engine.wake()

    def _build_pools(self):
        receiver = self.engine.tasks.receiver
        self.member = PoolMember(
            self.database,
            receiver,
            self.store.received,
            agents=self.agents,
            capacity=self.slots,
            prefetch_capacity=lambda _agent: self.capacity + self.ahead,
            may_ask=lambda _peer, _agent: self.gives_right,
            answer=self.tell,
            lacks=lambda _agent: self.lacks,
            failures=lambda _agent: self.failures,
        )
        receiver.why_not_free, receiver.on_load = self.member.why_not_free, self.member.load_changed
        search = MemberSearch(
            self,
            me=self.me,
            linked=self.linked,
            member_list=self._member_list,
            reach=self._reach,
            start=lambda work: self.placer.start(work),  # noqa: PLW0108
        )
        self.placer = Placer(
            self.engine,
            me=self.me,
            linked=self.linked,
            tags_of=lambda key: self.world.sites[key].tags,
            may_dial=lambda _key: True,
            may_join=lambda: self.is_in_fleet,
            name_of=lambda key: self.world.sites[key].name,
            ask=self.tell,
            search=search,
            clock=now,
            is_deploying=lambda key, _agent: key in self.deploying,
        )
        self.departures = Departures(
            self.engine, self.revoked.__contains__, self.removed.__contains__, now
        )

    async def find(self, _tag, _agent, _count):
        return set(self.claims() if callable(self.claims) else self.claims)

    async def _member_list(self, tag):
        return {key for key, site in self.world.sites.items() if tag in site.tags}

    async def _reach(self, key):
        self.dialled.append(key)
        await trio.sleep(4 * ONE_WAY_S)
        if key not in self.world.sites or key in self.world.absent:
            raise DialFailed("it is not there")
        self.world.link(self, self.world.sites[key])

    async def _receive(self, messages):
        async for at, peer, kind, body in messages:
            await trio.sleep_until(at)
            while self.is_frozen:
                await trio.sleep(0.5)
            if kind != POOL:
                self.engine.message(peer, kind, body)
            elif (message := RoomMessage.decode(body)).room is None:
                self.member.asked(peer, message)
            else:
                self.placer.answered(peer, message)

    def tell(self, peer, message):
        self.told[peer] += 1
        self.send(peer, POOL, message.encode())

    def send(self, peer, kind, body):
        if peer == self.me or peer in self.linked:
            at = trio.current_time() + self.delay_s
            self.world.sites[peer].inbox.send_nowait((at, self.me, kind, body))
        return True

    def slots(self, _agent):
        return self.capacity

    def mesh_journals(self):
        return ()

    def flush_soon(self):
        self.changed_event.set()

    def start(self, attempt):
        async def work():
            await trio.sleep(0 if self.is_broken else WORK_S)
            self.world.runs.append((attempt.task_id, self.name))
            done = Failed("guest-error", "") if self.is_broken else Completed(text_parts(self.name))
            self.failures = (self.failures[0] + 1) * self.is_broken, trio.current_time()
            self.engine.handle_task_event(AttemptEnded(attempt.task_id, done))

        self.nursery.start_soon(work)

    def submit(self, text="hello", *, peer=GPU, prefetch=False, **fields):
        order = NewTask(peer, "clerk", text_parts(text), **fields)
        with self.engine.transaction():
            task_id, effects = self.engine.tasks.submit(order, now(), prefetch=prefetch)
            self.engine.after_commit(effects)
        return task_id

    def cancel_task(self, task_id):
        with self.engine.transaction():
            self.engine.after_commit(self.engine.tasks.cancel(task_id, now()))

    def view(self, task_id):
        return self.engine.tasks.views.get(task_id, "sent")

    async def wait_ended(self, *task_ids):
        with trio.fail_after(60):
            for task_id in task_ids:
                while not self.view(task_id).is_ended:
                    await trio.sleep(0.05)


class World:
    def __init__(self, nursery):
        self.nursery, self.sites, self.absent, self.runs = nursery, {}, set(), []

    async def add(self, name, *tags, capacity=1, linked_to=()):
        site = Site(self, name, tags, capacity)
        self.sites[site.me] = site
        await self.nursery.start(site.run)
        for other in linked_to:
            self.link(site, other)
        return site

    async def pool(self, size, **options):
        """Return a sender, and the members to which it is linked."""
        sender = await self.add("ann")
        add = (self.add(f"m{n}", "gpu", linked_to=[sender], **options) for n in range(size))
        return sender, [await adding for adding in add]

    def link(self, one, other):
        if other.me not in one.linked:
            one.linked.add(other.me)
            other.linked.add(one.me)
            for here, there in ((one, other), (other, one)):
                here.engine.link_up(there.me)
                here.placer.link_up(there.me)

    async def restart(self, site):
        await self.kill(site)
        await self.nursery.start(site.run)

    async def kill(self, site):
        site.scope.cancel()
        peers = [self.sites[key] for key in site.linked]
        site.linked.clear()
        for peer in peers:
            peer.linked.discard(site.me)
            peer.engine.link_down(site.me)
            peer.placer.link_down(site.me)
        await trio.sleep(ONE_WAY_S)

    def where(self):
        """Return how many tasks each node ran, and assert that no task ran twice."""
        assert len({task_id for task_id, _ in self.runs}) == len(self.runs)
        return Counter(name for _, name in self.runs)


@asynccontextmanager
async def open_world():
    async with trio.open_nursery() as nursery:
        world = World(nursery)
        yield world
        nursery.cancel_scope.cancel()
    for site in world.sites.values():
        assert not site.misdeeds
        assert all(ledger.conserved for ledger in site.engine.tasks.views.ledgers())
