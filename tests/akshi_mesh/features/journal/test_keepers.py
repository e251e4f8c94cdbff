"""When a member dials which keeper. Runs the service on virtual time, with a fleet's engines."""

from contextlib import contextmanager
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.api.errors import PeerSilent
from akshi_mesh.context.providers.mesh import Member
from akshi_mesh.features.journal.erasing import JournalEraser
from akshi_mesh.features.journal.keepers import PAUSE_MAX_S, READ_S, ROUND_S, Keepers
from akshi_mesh.features.journal.service import TABLES
from akshi_mesh.transport.demand import IDLE_S
from akshi_mesh.transport.errors import NoAddressAnswers
from tests.akshi_mesh.features.journal.fleet import Fleet


class Site:
    """One node's service. A dial connects immediately, unless the peer is away or frozen."""

    def __init__(self, fleet, node):
        self.fleet, self.node = fleet, node
        self.dials, self.member_lists, self.away, self.frozen = [], 0, set(), set()
        node.database.create(TABLES)

    @contextmanager
    def service(self, nursery):
        mesh = SimpleNamespace(
            me=self.node.id, journals=self.node.engine, handle_journal_event=self._handle
        )
        self.keepers = Keepers(
            self.node.members,
            mesh=mesh,
            links=self,
            database=self.node.database,
            trust=self.fleet.trust[self.node],
            members_with=self._members_with,
        )
        scope = trio.CancelScope()

        async def run():
            with scope:
                await self.keepers.run()

        nursery.start_soon(run)
        yield self.keepers
        scope.cancel()

    async def write(self, text):
        self.fleet.write(self.node, text)
        self.fleet.settle()
        self.keepers.grew("notes")
        await trio.sleep(ROUND_S + 1)

    def is_linked(self, key):
        return (self.node.id, key) in self.fleet.up

    async def reach(self, key):
        peer = self.fleet.by_id[key]
        if peer in self.frozen:
            await trio.sleep_forever()
        if peer in self.away:
            raise NoAddressAnswers("it is away")
        if not self.is_linked(key):
            self.dials.append(peer)
            self.fleet.connect(self.node, peer)
            self.fleet.settle()

    def _handle(self, event):
        self.fleet.perform(self.node, self.node.handle(event, self.fleet.now))
        self.fleet.settle()

    async def _members_with(self, tag):
        self.member_lists += 1
        return [Member(n.id, n.name, frozenset([tag])) for n in self.fleet.nodes if n.tag == tag]


@pytest.fixture
def fleet(tmp_path):
    return Fleet(tmp_path)


async def test_a_writer_dials_one_keeper_and_only_for_new_entries(fleet, nursery, autojump_clock):
    ann = Site(fleet, fleet.ann)
    with ann.service(nursery):
        await trio.sleep(60)
        assert (ann.dials, ann.member_lists) == ([], 0)
        for text in "abc":
            await ann.write(text)
        (keeper,) = ann.dials
        assert (fleet.at(keeper), ann.member_lists) == (["a", "b", "c"], 1)
    fleet.cut_all()
    with ann.service(nursery):  # as after a restart
        await trio.sleep(60)
        assert ann.dials == [keeper]


async def test_writer_resends_if_its_keeper_is_lost(fleet, nursery, autojump_clock):
    ann = Site(fleet, fleet.ann)
    with ann.service(nursery) as keepers:
        await ann.write("a")
        fleet.cut_all()
        ann.away = {fleet.one, fleet.two, fleet.late}
        await trio.sleep(2 * 3_600)
        assert not list(keepers.warnings()), "a keeper has confirmed the entry"
        ann.away = {ann.dials[0]}
        await trio.sleep(2 * 3_600)
        assert fleet.at(ann.dials[-1]) == ["a"]
        assert ann.dials[-1] is not ann.dials[0]


async def test_a_writer_dials_a_keeper_for_an_erasure(fleet, nursery, autojump_clock):
    ann = Site(fleet, fleet.ann)
    with ann.service(nursery) as keepers:
        await ann.write("secret")
        fleet.cut_all()
        fleet.erase_first_entries(fleet.ann)
        keepers.grew("notes")
        await trio.sleep(60)
        assert fleet.at(ann.dials[0]) == []


async def test_unsynced_entries_reach_any_keeper_after_restart(fleet, nursery, autojump_clock):
    ann = Site(fleet, fleet.ann)
    ann.away = {fleet.one, fleet.two, fleet.late}
    with ann.service(nursery) as keepers:
        await ann.write("a")
        (warning,) = keepers.warnings()
        assert "are not synced yet: no link to the keeper" in warning
    with ann.service(nursery) as keepers:
        await trio.sleep(600)
        ann.away.remove(fleet.two)
        await trio.sleep(PAUSE_MAX_S + 1)
        assert (fleet.at(fleet.two), list(keepers.warnings())) == (["a"], [])


async def test_reader_times_out_tries_another_keeper_and_later_unsubscribes(
    fleet, nursery, autojump_clock
):
    fleet.write(fleet.ann, "a")
    fleet.meet(fleet.ann, fleet.one)
    bob = Site(fleet, fleet.bob)
    bob.frozen = {fleet.one, fleet.two, fleet.late}
    with bob.service(nursery) as keepers:
        began = trio.current_time()
        assert "read again later" in str(await keepers.fetch("notes"))
        assert trio.current_time() - began == READ_S
        bob.frozen, bob.away = set(), {fleet.two, fleet.late}
        assert await keepers.fetch("notes") is None
        assert fleet.at(fleet.bob) == ["a"]
        await trio.sleep(IDLE_S + 1)
        fleet.write(fleet.ann, "b")
        fleet.meet(fleet.ann, fleet.one)
        assert bob.is_linked(fleet.one.id)
        assert fleet.at(fleet.bob) == ["a"]


async def test_keeper_dials_other_keepers_at_start_and_on_new_entries(
    fleet, nursery, autojump_clock
):
    one = Site(fleet, fleet.one)
    with one.service(nursery) as keepers:
        await trio.sleep(60)
        assert set(one.dials) == {fleet.two, fleet.late}
        fleet.cut_all()
        assert await keepers.fetch("notes") is None
        await trio.sleep(600)
        assert len(one.dials) == 2
        one.away = {fleet.late}
        await one.write("a")
        assert (fleet.at(fleet.two), fleet.at(fleet.late)) == (["a"], [])
        one.away = set()
        await trio.sleep(PAUSE_MAX_S + 1)
        assert fleet.at(fleet.late) == ["a"]


async def test_erasure_lists_every_keeper_or_says_that_it_cannot(fleet, nursery, autojump_clock):
    keys = {bytes([number]) * 32 for number in range(1, 21)}
    failures = [PeerSilent("the registrar did not respond")]

    async def members_with(tag):
        return [] if failures else [Member(key, key.hex(), frozenset([tag])) for key in keys]

    def require_registrar(who):
        if failures:
            raise failures[0]

    async def reach(key):
        raise NoAddressAnswers("it is away")

    with Site(fleet, fleet.ann).service(nursery) as keepers:
        keepers.members_with = members_with
        keepers.require_registrar = require_registrar
        keepers.links = SimpleNamespace(reach=reach)
        eraser = JournalEraser(keepers.mesh, keepers.trust, None, None, keepers)
        await eraser.reach_keepers("notes")
        assert "unknown" in eraser.notes("notes")[0]
        failures.clear()
        await eraser.reach_keepers("notes")
        assert keys <= eraser._keepers_of("notes")
        assert not eraser.notes("notes")
