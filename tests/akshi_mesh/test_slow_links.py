"""Work of any size arrives over slow and broken links, and crosses them once."""

import pytest
import trio

from akshi_mesh.transport import lanes, link
from sync.journal.view import JournalView
from testnet.slow_path import SlowPath
from testnet.workload import LinkShape, Workload
from tests.akshi_mesh.link_sweep import LAN, sweep
from tests.akshi_mesh.linked_engines import Spins, running, wait_delivered

pytestmark = pytest.mark.slow("extended", first=True)

KEYS = Workload(0).keys(3)


def satellite(kbit_per_s):
    return SlowPath(LinkShape(kbit_per_s, 0.6))


async def assert_crosses_once(path, *nodes, ratio=1.1):
    with trio.fail_after(2_000):
        await wait_delivered(*nodes)
    await trio.sleep(30)
    assert path.carried_bytes < ratio * sum(node.necessary_bytes for node in nodes)
    assert [node.router.downs for node in nodes] == [[]] * len(nodes)


@pytest.mark.parametrize("seed", range(9))
async def test_varied_work_arrives(seed, autojump_clock):
    (await sweep(seed)).check()


async def test_relayed_link_survives_relays_own_work_at_slowest_rate(autojump_clock):
    (await sweep(1, LinkShape(8, 0.6))).check()


async def test_sweep_finds_room_that_refused_message_cannot_use(monkeypatch, autojump_clock):
    def is_half_empty(quota):
        return quota.queued_bytes <= quota.bytes_max // 2

    monkeypatch.setattr(lanes._Quota, "has_room_again", is_half_empty)
    with pytest.RaisesGroup(Spins, flatten_subgroups=True):
        await sweep(0, LinkShape(64, 0.6))


async def test_sweep_finds_fixed_timeout_for_whole_record(monkeypatch, autojump_clock):
    monkeypatch.setattr(link.Link, "start_slowly", lambda _: None)  # so no fragments are sent
    monkeypatch.setattr(link, "crossing_s", lambda _: 10 - link.SILENT_S)
    monkeypatch.setattr(link, "WRITE_S", link.SILENT_S)
    with pytest.RaisesGroup(trio.TooSlowError, flatten_subgroups=True):
        await sweep(0, LinkShape(32, 0.6))


@pytest.mark.parametrize("kbit_per_s", [8, 64])
async def test_largest_task_crosses_once(kbit_per_s, autojump_clock):
    async with running(KEYS[:2]) as (ann, bob):
        ann.send_task(bob, "x" * 58_000)
        ann.dial(bob, path := satellite(kbit_per_s))
        await assert_crosses_once(path, ann, bob)


async def test_link_that_becomes_slow_stays_up(autojump_clock):
    async with running(KEYS[:2]) as (ann, bob):
        ann.dial(bob, path := satellite(10_000))
        await ann.send_file(bob, bytes(200_000))
        await wait_delivered(ann, bob)
        path.shape = LinkShape(8, 0.6)
        await ann.send_file(bob, b"x" * 200_000)
        await assert_crosses_once(path, ann, bob)
        assert ann.links.link_to(bob.me)._outbox._lanes[1].is_slow


async def test_small_task_overtakes_backlog_on_slow_link(autojump_clock):
    async with running(KEYS[:2]) as (ann, bob):
        ann.append(["x" * 2_000] * 200)
        ann.dial(bob, satellite(16))
        await trio.sleep(30)
        ann.send_task(bob, "urgent")
        with trio.fail_after(8):
            await ann.wait_tasks()


async def test_large_task_is_not_starved_by_later_small_ones(autojump_clock):
    async with running(KEYS[:2]) as (ann, bob):
        ann.dial(bob, satellite(64))
        await trio.sleep(5)
        for _ in range(10):
            ann.send_task(bob, "x" * 7_000)
        large = ann.send_task(bob, "y" * 58_000)
        for _ in range(50):
            ann.send_task(bob, "x" * 7_000)
            await trio.sleep(0.8)
        assert bob.runs[large] == 1


async def test_new_entries_are_not_pushed_to_peer_that_is_catching_up(autojump_clock):
    async with running(KEYS[:2]) as (ann, bob):
        ann.append(["x" * 2_000] * 200)
        ann.dial(bob, path := satellite(64))
        for _ in range(30):
            await trio.sleep(2)
            ann.append(["y" * 8_000])
        await assert_crosses_once(path, ann, bob)


async def test_two_peers_with_same_log_do_not_both_send_it(autojump_clock):
    async with running(KEYS) as (ann, bob, station):
        ann.append(["x" * 2_000] * 500)
        bob.dial(ann, SlowPath(LAN))
        await bob.wait_entries(500)
        path = satellite(24)
        for node in (ann, bob):
            node.dial(station, path)
        await assert_crosses_once(path, ann, bob, station, ratio=1.15)


async def test_dropped_envelope_is_repeated_soon(autojump_clock):
    async with running(KEYS[:2]) as (ann, bob):
        ann.dial(bob, satellite(64))
        await trio.sleep(5)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(bob.mesh, "_envelope", lambda *_: ())
            ann.send_task(bob, "hello")
            await trio.sleep(1)
        with trio.fail_after(8):
            await ann.wait_tasks()


async def test_attachment_resumes_after_long_cut(autojump_clock):
    async with running(KEYS[:2]) as (ann, bob):
        await ann.send_file(bob, bytes(1_000_000))
        ann.dial(bob, path := satellite(1_000))
        while path.carried_bytes < 850_000:
            await trio.sleep(0.1)
        path.cut()
        await trio.sleep(140)
        path.heal()
        with trio.fail_after(60):
            await ann.wait_tasks()
        assert path.carried_bytes < 1_150_000


async def test_refetched_entries_cross_once(autojump_clock):
    async with running(KEYS[:2]) as (ann, bob):
        ann.append(["x" * 2_000] * 200)
        ann.dial(bob, path := SlowPath(LAN))
        await bob.wait_entries(200)
        journals = bob.mesh.journals
        (log,) = JournalView(bob.database).logs("notes")
        sizes = {log.log: log.size}
        path.shape = LinkShape(32, 0.6)
        path.carried_bytes = 0
        with bob.mesh.transaction():
            while sizes:
                journals.retention.drop("notes", sizes)
            journals.store.want_again(journals.store.log(log.log))
        await assert_crosses_once(path, ann, bob)
