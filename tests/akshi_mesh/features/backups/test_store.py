"""A holder keeps whole, signed copies, and no device can push out its older ones."""

import errno
import itertools
import os
import random
import shutil
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from akshi_mesh.commands.backups import restoring
from akshi_mesh.commands.backups.choosing import ChosenCopy
from akshi_mesh.errors import Refused
from akshi_mesh.features.backups import sealed, store, transfer
from akshi_mesh.features.backups.retention import DAY_MS, PERIODS_MS, copies_to_keep
from akshi_mesh.features.backups.transfer import parse_offers
from akshi_mesh.process import machine_clock
from akshi_mesh.process.home import Home
from akshi_mesh.transport.streams.errors import StreamRefused
from tests.akshi_mesh.features.backups.sealed_parts import (
    DEVICE,
    THIEF,
    deliver,
    offers_of,
    part_maker,
    stored,
)

START_MS = 21_000 * DAY_MS  # the start of all three periods


@pytest.fixture
def root(tmp_path):
    return tmp_path / "held"


@pytest.fixture
def part(tmp_path):
    return part_maker(tmp_path / "made")


def ids_of(copy):
    return [part.id for part in sealed.verify_copy(copy.path)]


def test_difference_is_sent_alone_and_each_copy_is_complete(root, part):
    full = part(5_000)
    difference = part(base=full.id)
    assert deliver(root, [full], START_MS) == full.size_bytes
    assert deliver(root, [full, difference], START_MS + 1) == difference.size_bytes
    assert deliver(root, [full, difference], START_MS + 2) == 0
    assert list(map(ids_of, stored(root))) == [[full.id, difference.id], [full.id]]
    assert [copy.received_ms for copy in stored(root)] == [START_MS + 1, START_MS]


def test_disk_without_hard_links_gets_complete_copies(root, part, monkeypatch):
    def link(*_):
        raise OSError(errno.EPERM, "not permitted")

    monkeypatch.setattr(os, "link", link)
    full = part()
    deliver(root, [full], START_MS)
    deliver(root, [full, part(base=full.id)], START_MS + 1)
    assert [len(ids_of(copy)) for copy in stored(root)] == [2, 1]


def test_interrupted_transfer_continues(root, part):
    full = part(5_000)
    incoming = store.IncomingCopy(root, DEVICE.public_key, offers_of([full]))
    incoming.begin(START_MS)
    incoming.append(offers_of([full])[0], full.path.read_bytes()[:1_000])
    assert stored(root) == []
    assert deliver(root, [full], START_MS) == full.size_bytes - 1_000
    assert list(map(ids_of, stored(root))) == [[full.id]]


def test_hint_for_a_stolen_device_names_all_its_copies_after_a_failed_transfer(root, part):
    full = part()
    deliver(root, [full], START_MS)
    with pytest.raises(sealed.InvalidCopy):
        deliver(root, [part(key=THIEF)], START_MS + 1)
    (copy,) = stored(root)
    hint = restoring._data_only_hint(ChosenCopy(copy.path, [full], []))
    assert hint.endswith(f"restore {copy.path.parent} --data-only")


def test_damaged_part_is_requested_again(root, part):
    full = part()
    deliver(root, [full], START_MS)
    (stored(root)[0].path / "full").write_bytes(b"rot")
    assert deliver(root, [full], START_MS + 1) == full.size_bytes
    assert ids_of(stored(root)[0]) == [full.id]


@pytest.mark.parametrize("harm", ["foreign", "changed", "wrong ID", "no base", "longer"])
def test_invalid_copy_is_not_stored(root, part, harm):
    full = part()
    deliver(root, [full], START_MS)
    bad = part(key=THIEF) if harm == "foreign" else part()
    data = bad.path.read_bytes()
    (offer,) = offers_of([bad])
    if harm == "changed":
        data = data[:200] + bytes([data[200] ^ 1]) + data[201:]
    elif harm == "wrong ID":
        offer = offer._replace(id=bytes(32))
    elif harm == "no base":
        difference = part(base=full.id)
        data, offer = difference.path.read_bytes(), offers_of([difference])[0]
    elif harm == "longer":  # tries to append to the file of the held copy
        data, offer = b"x", store.PartOffer(full.id, full.size_bytes + 1)
    incoming = store.IncomingCopy(root, DEVICE.public_key, [offer])
    incoming.begin(START_MS + 1)
    incoming.append(offer, data)
    with pytest.raises(sealed.InvalidCopy):
        incoming.finish(START_MS + 1)
    assert list(map(ids_of, stored(root))) == [[full.id]]


class Killed(BaseException):
    pass


def test_kill_at_any_file_operation_leaves_only_whole_copies(tmp_path, part, monkeypatch):
    full = part()
    first, old, new = ([full, part(base=full.id)] for _ in range(3))
    steps = itertools.count()
    fatal = -1

    def watched(function):
        def call(*arguments, **options):
            if next(steps) == fatal:
                raise Killed
            return function(*arguments, **options)

        return call

    for name in ("mkdir", "rename", "link", "unlink", "rmdir", "fsync"):
        monkeypatch.setattr(os, name, watched(getattr(os, name)))
    whole = [[part.id for part in parts] for parts in (first, old, new)]
    for step in itertools.count():
        root = tmp_path / str(step)
        deliver(root, first, START_MS)
        deliver(root, old, START_MS + 1)
        fatal = next(steps) + 1 + step
        with suppress(Killed):
            deliver(root, new, START_MS + 2)
            break
        found = list(map(ids_of, stored(root)))
        assert found[0] in whole[1:]
        assert all(ids in whole for ids in found)
        deliver(root, new, START_MS + 3)
        assert ids_of(stored(root)[0]) == whole[2]
    fatal = -1
    assert step > 10


def test_flood_pushes_out_no_older_copy(root, part):
    for day in range(40):
        deliver(root, [part()], START_MS + day * DAY_MS)
    by_day = {(copy.received_ms - START_MS) // DAY_MS: copy for copy in stored(root)}
    assert list(by_day) == [*range(39, 31, -1), 30, 28, 0]
    before = [by_day[day] for day in (39, 38, 35, 30, 28, 0)]  # the others may give way
    for number in range(1, 30):
        with suppress(Refused):
            now_ms = before[0].received_ms + number
            deliver(root, [part(number * 500)], now_ms, quota_bytes=10_000)
    assert set(stored(root)[1:]) >= set(before)
    assert sum(path.stat().st_size for copy in stored(root) for path in copy.files()) <= 10_000


@pytest.mark.parametrize(("is_member", "kept"), [(True, 2), (False, 3)])
async def test_copies_expire_unless_their_device_was_removed(
    tmp_path, part, monkeypatch, is_member, kept
):
    home = Home(tmp_path / "home")
    for day in range(3):
        deliver(store.held_folder(home), [part()], START_MS + day * DAY_MS)
    monkeypatch.setattr(transfer, "wall_ms", lambda: START_MS + 365 * DAY_MS)
    devices = SimpleNamespace(is_unrestricted=lambda _device: is_member)
    await transfer.CopyHolder(SimpleNamespace(home=home, devices=devices)).prune()
    assert len(stored(store.held_folder(home))) == kept


def test_copy_may_use_the_space_of_the_one_that_it_replaces(root, part):
    deliver(root, [part()], START_MS)
    for number in (1, 2):
        deliver(root, [part(5_000)], START_MS + number, quota_bytes=7_000)
    assert [copy.received_ms for copy in stored(root)] == [START_MS + 2, START_MS]


def test_holder_keeps_its_disk_reserve(root, part, tmp_path):
    deliver(root, [part()], START_MS)
    with pytest.raises(Refused, match="nearly full"):
        deliver(root, [part()], START_MS + 1, reserve_bytes=2 * shutil.disk_usage(tmp_path).free)
    assert len(stored(root)) == 1


def test_clock_that_was_set_back_keeps_the_order(root, part):
    deliver(root, [part()], START_MS)
    deliver(root, [newest := part()], START_MS - DAY_MS)
    assert ids_of(stored(root)[0]) == [newest.id]


@pytest.mark.parametrize("seed", range(10))
def test_each_period_keeps_a_copy_that_is_at_least_that_old(seed):
    rng = random.Random(seed)
    now_ms = START_MS
    kept = set()
    for _ in range(600):
        now_ms += rng.choice([1, 60_000, DAY_MS // 3, DAY_MS])
        kept = copies_to_keep({*kept, now_ms}, now_ms)
        assert now_ms in kept
        assert len(kept) <= 10
        assert now_ms - min(kept) <= 61 * DAY_MS
        for period_ms in PERIODS_MS:
            assert min(kept) <= max(now_ms - period_ms, START_MS + DAY_MS)


def test_any_request_yields_offers_or_a_refusal():
    rng = random.Random(1)
    values = ["ab" * 32, "cd" * 32, "../x", "AB" * 32, 5, 0, -1, 1 << 70, 1.5, None, [], {}]
    accepted = 0
    for _ in range(5_000):
        parts = [rng.choices(values[:6] if rng.random() < 0.8 else values, k=2) for _ in range(3)]
        with suppress(StreamRefused):
            offers = parse_offers(rng.choice([parts[: rng.randrange(4)], rng.choice(values)]))
            assert len({offer.id for offer in offers}) == len(offers) in (1, 2)
            assert all(len(offer.id) == 32 and offer.size_bytes == 5 for offer in offers)
            accepted += 1
    assert accepted


def test_other_files_in_the_folder_are_ignored(root, part):
    deliver(root, [part()], START_MS)
    for path in (root / "zoo", stored(root)[0].path.with_name("XYZ")):
        Path(path).mkdir()
    assert store.devices_in(root) == [DEVICE.public_key]
    assert len(stored(root)) == 1


def test_copies_survive_a_boot_with_a_future_date(root, part, monkeypatch):
    for day in range(3):
        deliver(root, [part()], START_MS + day * DAY_MS)
    monkeypatch.setattr(machine_clock, "settled_ms", lambda: machine_clock.wall_ms() - 900 * DAY_MS)
    deliver(root, [part()], START_MS + 903 * DAY_MS)
    assert len(stored(root)) == 4
