"""When a node makes a copy, and what it says about failures. The node runs in this process."""

import os
import time
from contextlib import closing
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from akshi_mesh.features.backups import folders, health, making, operations, packing, sealed, sender
from akshi_mesh.features.backups.progress import FOLDER_KEY, CopyProgress, HolderState, MadePart
from akshi_mesh.features.backups.retention import DAY_MS
from akshi_mesh.features.backups.settings import CopyPermit, CopySettings
from akshi_mesh.program import packer
from bench.local_node import wait_until
from sync.storage.database import Database
from sync.support import RELEASE
from testnet.processes import NodeProcess
from tests.akshi_mesh.features.backups.copying import copying, write
from tests.akshi_mesh.features.backups.sealed_parts import DEVICE, RECOVERY, flip_bit

pytestmark = [pytest.mark.slow("extended"), pytest.mark.usefixtures("forked_packer")]

POLL_S = 0.02


@pytest.fixture
def made(monkeypatch):
    """Shorten the sender's pauses, and record the order for each part that it makes."""
    orders = []
    run_packer = making._run_packer

    async def recording(order):
        orders.append(order)
        return await run_packer(order)

    monkeypatch.setattr(making, "_run_packer", recording)
    monkeypatch.setattr(sender, "POLL_S", POLL_S)
    monkeypatch.setattr(sender, "PAUSE_S", POLL_S)
    monkeypatch.setattr("bench.local_node.WAIT_S", 180.0)  # the packer has a low CPU priority
    return orders


@pytest.fixture
def skip(monkeypatch):
    """Return a function that moves the sender's clock forward."""

    def forward(step_ms):
        wall_ms = sender.wall_ms
        monkeypatch.setattr(sender, "wall_ms", lambda: wall_ms() + step_ms)

    return forward


async def settled(node, after_ms=0):
    """Wait for a copy that is newer than `after_ms`, and return its time."""

    def made_ms():
        return (node.status()["last_copy"] or {}).get("made_ms", 0)

    await wait_until(lambda: made_ms() > after_ms, poll_s=POLL_S)
    return made_ms()


def diary_of(copy, folder):
    for part in sealed.verify_copy(copy.path):
        sealed.unpack_part(part, RECOVERY, folder)
    with closing(Database.read_only(str(folder / "node.db"), as_found=True)) as database:
        assert database.check() == []
        return [text for (text,) in database.rows("SELECT text FROM diary WHERE rowid > 1")]


async def test_change_is_copied_as_a_difference_and_an_idle_node_makes_none(tmp_path, made, skip):
    async with copying(tmp_path) as (node, copies):
        before_ms = await settled(node)
        made.clear()
        write(node, "INSERT INTO diary VALUES ('new')")
        await settled(node, before_ms)
        assert diary_of(copies()[0], tmp_path / "out") == ["new"]
        assert (copies()[0].path / "difference").stat().st_size < 30_000
        skip(30 * DAY_MS)
        await trio.sleep(20 * POLL_S)
        assert [order.pinned_ms is not None for order in made] == [True]
        assert node.status()["warnings"] == []


@pytest.mark.parametrize(
    ("age_s", "due_s"), [(0, 300), (200, 100), (290, 30), (86_400, 30), (-86_400, 30)]
)
async def test_restart_does_not_postpone_the_next_copy(
    tmp_path, monkeypatch, autojump_clock, age_s, due_s
):
    """Otherwise a node that never runs for a whole period would never make a copy."""
    process = NodeProcess.create("server", tmp_path / "home", "")
    settings = CopySettings(1, CopyPermit.sign(RECOVERY, DEVICE.public_key, "server"), "")
    copier = sender.CopySender(Mock(home=process.home), settings)
    monkeypatch.setattr(sender, "wall_ms", lambda: round(1_000 * trio.current_time()))
    made_ms = sender.wall_ms() - 1_000 * age_s
    copier.progress = Mock(made_ms=made_ms, error="", behind_since_ms=0, notified_ms=0)
    checks_s = []
    began_s = trio.current_time()
    copier._find_destinations = AsyncMock()
    copier._outdated_destinations = list
    copier.make_if_changed = AsyncMock(
        side_effect=lambda: checks_s.append(trio.current_time() - began_s)
    )
    with trio.move_on_after(due_s + 310):
        await copier.run()
    assert checks_s == pytest.approx([due_s, due_s + 300])


@pytest.mark.parametrize(
    ("failures", "expected_s"),
    [(0, [0]), (1, [0, 10]), (9, [0, 10])],
    ids=["delivered", "delivered on the new link", "only one offer queues"],
)
async def test_link_that_returns_during_a_transfer_gets_the_copy_without_waiting_for_a_poll(
    tmp_path, autojump_clock, failures, expected_s
):
    """If both nodes dial, the link is replaced before the failed transfer has cleaned up."""
    peer = b"laptop"
    process = NodeProcess.create("server", tmp_path / "home", "")
    settings = CopySettings(1, CopyPermit.sign(RECOVERY, DEVICE.public_key, "server"), "")
    copier = sender.CopySender(Mock(home=process.home, router=Mock(is_linked={peer})), settings)
    copier.progress = replace(copier.progress, parts=(MadePart(b"full", 9, sender.wall_ms()),))
    copier.destinations = [peer]
    copier._find_destinations = AsyncMock()
    copier.send_files = AsyncMock()
    began_s = trio.current_time()
    attempts_s = []

    async def send(key, parts, before):
        attempts_s.append(trio.current_time() - began_s)
        await trio.sleep(10)
        if len(attempts_s) <= failures:
            return replace(before, error="the link was lost")
        return HolderState(key, parts[-1].made_ms)

    copier._send = send
    async with trio.open_nursery() as nursery:
        nursery.start_soon(copier.run)
        for _ in range(3):
            await trio.sleep(3)
            copier.link_up(peer)
        await trio.sleep(100)
        copier.stop()
    assert attempts_s == pytest.approx(expected_s)
    is_delivered = copier.progress.off_machine_ms == copier.progress.made_ms
    assert is_delivered == (failures < len(expected_s))


async def test_difference_is_consistent_while_the_node_writes(tmp_path, made, monkeypatch):
    run_packer = making._run_packer

    async def after_more_writes(order):
        monkeypatch.setattr(sender, "POLL_S", 1_000)
        write(node, "INSERT INTO diary VALUES ('too late')")
        await trio.to_thread.run_sync(node.database.checkpoint)
        return await run_packer(order)

    async with copying(tmp_path) as (node, copies):
        before_ms = await settled(node)
        monkeypatch.setattr(making, "_run_packer", after_more_writes)
        write(node, "INSERT INTO diary VALUES ('in time')")
        await settled(node, before_ms)
        assert made[-1].pinned_ms
        assert diary_of(copies()[0], tmp_path / "out") == ["in time"]


async def test_change_outside_the_nodes_database_is_copied(tmp_path):
    async with copying(tmp_path) as (node, copies):
        node.home.databases_path.mkdir(exist_ok=True)
        (node.home.databases_path / "diary.db").write_bytes(b"new")
        await node.call(operations.copy)
        diary_of(copies()[0], tmp_path / "out")
        assert (tmp_path / "out/agents/diary.db").read_bytes() == b"new"


async def test_difference_has_a_same_size_write_within_one_timestamp_tick(tmp_path, monkeypatch):
    tick_s = time.time() + 3_600  # this tick does not end before the full copy, however slow it is

    async def write_and_copy(text):
        (node.home.skills_path / "note").write_text(text)
        os.utime(node.home.skills_path / "note", (tick_s, tick_s))
        write(node, "INSERT INTO diary VALUES ('new')")
        await node.call(operations.copy)

    async with copying(tmp_path) as (node, copies):
        node.home.skills_path.mkdir(exist_ok=True)
        with monkeypatch.context() as only_full:
            only_full.setattr(sender, "FULL_AGE_MS_MAX", 0)
            await write_and_copy("milk")
        await write_and_copy("eggs")
        assert (copies()[0].path / "difference").exists()
        diary_of(copies()[0], tmp_path / "out")
        assert (tmp_path / "out/pinned-skills/note").read_text() == "eggs"


@pytest.mark.parametrize(("age_s", "attempts"), [(60, [False]), (0, [False, True])])
def test_agents_database_is_read_in_place_only_if_it_is_older_than_the_nodes(
    tmp_path, monkeypatch, age_s, attempts
):
    def recording(*arguments, **options):
        seen.append(options["copies_databases"])
        return take_snapshot(*arguments, **options)

    seen, take_snapshot = [], packing.take_snapshot
    monkeypatch.setattr(packing, "take_snapshot", recording)
    home = NodeProcess.create("server", tmp_path / "home", "").home
    pinned_s = 1_800_000_000
    home.databases_path.mkdir()
    (home.databases_path / "diary.db").touch()
    os.utime(home.databases_path / "diary.db", (0, pinned_s - age_s))
    permit = CopyPermit.sign(RECOVERY, DEVICE.public_key, "server")
    where = (str(home.path), None, permit, str(tmp_path))
    packer.pack(making.PackOrder(RELEASE, *where, None, pinned_s * 1_000))
    assert seen == attempts


async def test_erasure_leads_to_a_full_copy_within_a_day(tmp_path, made, skip):
    async with copying(tmp_path) as (node, copies):
        before_ms = await settled(node)
        made.clear()
        await node.erasure.finish()
        skip(DAY_MS - 3_600_000)
        await settled(node, before_ms)
        assert made[0].base is None
        assert [path.name for path in copies()[0].files()] == ["full"]


@pytest.mark.usefixtures("made")
async def test_owner_is_told_once_after_three_days_of_failure(tmp_path, skip):
    async with copying(tmp_path) as (node, _):
        told = []
        node.notify.announce_problem = lambda _who, sentence: told.append(sentence)
        before_ms = await settled(node)
        (tmp_path / "usb").rename(tmp_path / "unmounted")
        (tmp_path / "usb").mkdir()
        write(node, "INSERT INTO diary VALUES ('new')")
        await wait_until(lambda: "mounted?" in str(node.status()["warnings"]), poll_s=POLL_S)
        skip(3 * DAY_MS - 600_000)
        await trio.sleep(10 * POLL_S)
        assert told == []
        skip(600_000)
        await wait_until(lambda: bool(told), poll_s=POLL_S)
        await trio.sleep(10 * POLL_S)
        assert len(told) == 1
        assert "server has had no new backup for 3 days" in told[0]
        assert list((tmp_path / "usb").iterdir()) == []

        (tmp_path / "unmounted").rename(tmp_path / "usb")
        await settled(node, before_ms)
        assert node.status()["warnings"] == []


@pytest.mark.usefixtures("made")
async def test_idle_node_replaces_a_damaged_copy_within_a_day(tmp_path, skip, monkeypatch):
    async with copying(tmp_path) as (node, copies):
        # Any new part would replace the copy too, so make none, and wait for one that has begun.
        monkeypatch.setattr(sender.CopySender, "_make_part_if_due", AsyncMock())
        await node.call(operations.copy)
        damaged = copies()[0]
        flip_bit(damaged.files()[0])
        skip(DAY_MS)
        await wait_until(lambda: copies()[0] != damaged, poll_s=POLL_S)
        assert diary_of(copies()[0], tmp_path / "out") == []


@pytest.mark.parametrize("version", [1, 2])
def test_progress_of_an_earlier_format_is_read(version):
    settings = CopySettings(1, CopyPermit.sign(RECOVERY, DEVICE.public_key, "server"), "")
    stored = [1, settings.to_value(), [[b"f", 9, 5]], [], [[b"pi", 5, False, ""]], "", 3, 4]
    parts = (MadePart(b"f", 9, 5),)
    if version == 2:
        stored = [2, stored[1], [[b"f", 9, 5, True]], *stored[3:], b""]
    expected = CopyProgress(3, settings, parts, (), (HolderState(b"pi", 5),), "", 3, 4)
    assert CopyProgress.from_value(stored) == expected


async def test_copy_reports_that_copies_were_turned_off_while_it_ran(tmp_path, monkeypatch):
    async def turn_off(*_arguments):
        CopySettings.path_in(node.home).unlink()
        await node.call(operations.copy)
        raise OSError("the folder of the part was deleted")

    async with copying(tmp_path) as (node, _):
        settings = CopySettings.load(node.home)
        CopySettings(1, settings.permit, "").save(node.home)  # new settings have no copy yet
        monkeypatch.setattr(making, "make_part", turn_off)
        assert not (await node.call(operations.copy)).is_on


async def test_copy_reports_that_copies_were_turned_off_while_it_was_sent(tmp_path, monkeypatch):
    async def turn_off(*_arguments):
        CopySettings.path_in(node.home).unlink(missing_ok=True)
        await node.call(operations.copy)

    async with copying(tmp_path) as (node, _):
        monkeypatch.setattr(sender.CopySender, "send", turn_off)
        assert not (await node.call(operations.copy)).is_on


async def test_copy_starts_over_if_its_parts_are_discarded_as_corrupt(tmp_path, monkeypatch):
    make_if_changed = sender.CopySender.make_if_changed

    async def make_and_discard(copier):
        monkeypatch.setattr(sender.CopySender, "make_if_changed", make_if_changed)
        await make_if_changed(copier)
        copier.progress.parts[0].path_in(node.home).unlink()
        await copier.send(FOLDER_KEY)

    async with copying(tmp_path) as (node, _):
        monkeypatch.setattr(sender.CopySender, "make_if_changed", make_and_discard)
        result = await node.call(operations.copy)
        assert [delivery.has_copy for delivery in result.deliveries] == [True]


async def test_stopped_sender_keeps_the_files_of_its_successor(tmp_path, monkeypatch):
    async def replaced_meanwhile(*_arguments):
        copier.stop()
        unfinished.mkdir()
        raise OSError("the folder of the part was deleted")

    async with copying(tmp_path) as (node, _):
        unfinished = node.home.copies_path / "own/new-part"
        copier = sender.CopySender(node, CopySettings.load(node.home))
        monkeypatch.setattr(making, "make_part", replaced_meanwhile)
        await copier.make_if_changed()
        assert unfinished.exists()


async def test_transient_failure_leaves_no_warning_on_an_idle_node(tmp_path, monkeypatch):
    async with copying(tmp_path) as (node, _):
        copier = sender.CopySender(node, CopySettings.load(node.home))
        await copier.make_if_changed()
        await copier.send(FOLDER_KEY)
        with monkeypatch.context() as failing:
            failing.setattr(folders, "fingerprint", Mock(side_effect=OSError("I/O error")))
            await copier.make_if_changed()
        assert copier.progress.error
        await copier.make_if_changed()
        assert list(copier.health.problems(sender.wall_ms() + DAY_MS)) == []


@pytest.mark.parametrize("is_repaired", [True, False])
async def test_failure_of_an_earlier_run_is_retried_at_the_start(
    tmp_path, monkeypatch, is_repaired
):
    """An upgrade replaces the packer under the old node, whose last attempt then fails."""
    async with copying(tmp_path) as (node, _):
        settings = CopySettings.load(node.home)
        with monkeypatch.context() as failing:
            failing.setattr(folders, "fingerprint", Mock(side_effect=OSError("earlier")))
            await sender.CopySender(node, settings).make_if_changed()
        copier = sender.CopySender(node, settings)
        assert copier.progress.error == "earlier"
        make_part = AsyncMock(side_effect=None if is_repaired else OSError("again"))
        monkeypatch.setattr(copier, "_make_part_if_due", make_part)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(copier.run)
            await wait_until(lambda: make_part.await_count, poll_s=POLL_S)
            copier.stop()
        assert copier.progress.error == ("" if is_repaired else "again")


async def test_copy_from_the_retry_at_the_start_is_sent_before_the_next_poll(tmp_path, monkeypatch):
    async with copying(tmp_path) as (node, _):
        copier = sender.CopySender(node, CopySettings.load(node.home))
        copier.progress = replace(copier.progress, error="earlier")
        send = AsyncMock()

        async def make_after_the_first_offer():
            await wait_until(lambda: send.await_count, poll_s=POLL_S)

        monkeypatch.setattr(sender, "PAUSE_S", POLL_S)
        monkeypatch.setattr(copier, "_catch_up", send)
        monkeypatch.setattr(copier, "_make_part_if_due", make_after_the_first_offer)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(copier.run)
            await wait_until(lambda: send.await_count == 2, poll_s=POLL_S)
            copier.stop()


@pytest.mark.usefixtures("made")
@pytest.mark.parametrize("lost", ["part", "files.json"])
async def test_damaged_local_files_lead_to_a_new_full_copy(tmp_path, lost):
    async with copying(tmp_path) as (node, copies):
        before_ms = await settled(node)
        for copy in copies():
            (copy.path / "full").write_bytes(b"rot")
        for path in node.home.copies_path.glob(f"own/*/{lost}"):
            path.write_bytes(b"")
        write(node, "INSERT INTO diary VALUES ('new')")
        await settled(node, before_ms)
        assert diary_of(copies()[0], tmp_path / "out") == ["new"]


@pytest.mark.parametrize(
    ("age_ms", "difference_bytes", "has_erased", "is_usable"),
    [
        (7 * DAY_MS - 1, 500, False, True),
        (7 * DAY_MS, 1, False, False),
        (-7 * DAY_MS, 1, False, False),
        (1, 501, False, False),
        (DAY_MS // 2, 1, True, True),
    ],
)
def test_new_full_copy_is_due(age_ms, difference_bytes, has_erased, is_usable):
    parts = (MadePart(b"f", 1_000, 10 * DAY_MS), MadePart(b"d", difference_bytes, 0))
    base = sender.usable_base(parts, 10 * DAY_MS + age_ms, has_erased=has_erased)
    assert base == (parts[0] if is_usable else None)


@pytest.mark.parametrize("is_same_machine", [False, True])
def test_copy_on_the_same_machine_does_not_count(is_same_machine):
    settings = CopySettings(1, CopyPermit.sign(RECOVERY, DEVICE.public_key, "server"), "")
    holders = (HolderState(b"laptop", 5, is_same_machine),)
    progress = CopyProgress(1, settings, (MadePart(b"f", 1, 5),), holders=holders)
    state = health.CopyHealth(progress, bytes.decode)
    assert state.last_copy() == (None if is_same_machine else {"made_ms": 5, "holders": ["laptop"]})
    assert len(list(state.problems(6))) == is_same_machine
