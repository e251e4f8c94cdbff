"""A worse copy never deletes a better one, on a holder or in the owner's folder."""

import errno
import os
import random
import shutil
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from akshi_mesh.errors import Refused
from akshi_mesh.features.backups import layout, sealed, store, survey, transfer
from akshi_mesh.features.backups.label import NO_LABEL, CopyLabel
from akshi_mesh.features.backups.retention import DAY_MS, HOUR_MS, WEEK_MS, plan_retention
from akshi_mesh.process.home import Home
from akshi_mesh.transport.streams.errors import StreamRefused
from tests.akshi_mesh.features.backups.sealed_parts import (
    DEVICE,
    deliver,
    flip_bit,
    offers_of,
    part_maker,
    stored,
)

START_MS = 21_000 * DAY_MS
INCOMPLETE = CopyLabel(is_complete=False)


@pytest.fixture
def root(tmp_path):
    return tmp_path / "held"


@pytest.fixture
def part(tmp_path):
    return part_maker(tmp_path / "made")


def receive(labels, label, now_ms):
    labels = {**labels, now_ms: label}
    protected, recent = plan_retention(labels, now_ms)
    return {at_ms: labels[at_ms] for at_ms in (*protected, *recent)}


def times_in(root):
    return [copy.received_ms - START_MS for copy in stored(root)]


@pytest.mark.parametrize(
    ("later", "days"),
    [
        (INCOMPLETE, 100),
        (CopyLabel(is_damaged=True), 100),
        (CopyLabel(generation=b"new"), 30),
        (CopyLabel(origin=b"restored from a file"), 7),
    ],
)
def test_last_good_copy_outlasts_the_copies_after_a_fault(later, days):
    labels = {START_MS: NO_LABEL, START_MS + 1: NO_LABEL}
    for now_ms in range(START_MS + 2, START_MS + days * DAY_MS, HOUR_MS):
        labels = receive(labels, later, now_ms)
    assert START_MS + 1 in labels


def test_series_has_each_hour_of_the_last_day_without_any_known_fault():
    labels = {}
    for now_ms in range(START_MS, START_MS + 9 * DAY_MS, HOUR_MS // 12):
        labels = receive(labels, NO_LABEL, now_ms)
    assert {(now_ms - at_ms) // HOUR_MS for at_ms in labels} >= set(range(24))
    assert {(now_ms - at_ms) // DAY_MS for at_ms in labels} >= set(range(7))
    assert len(labels) <= 60


@pytest.mark.parametrize("seed", range(5))
def test_no_copy_outlasts_60_days_of_complete_ones(seed):
    rng = random.Random(seed)
    labels = {}
    generation = b""
    for now_ms in range(START_MS, START_MS + 150 * DAY_MS, DAY_MS // 4):
        generation = rng.randbytes(4) if rng.random() < 0.05 else generation
        labels = receive(labels, CopyLabel(generation=generation), now_ms)
        label = CopyLabel(generation=generation, is_complete=rng.random() < 0.8)
        labels = receive(labels, label, now_ms + 1)
        assert now_ms - min(labels) <= 60 * DAY_MS


def test_flood_of_claimed_faults_is_bounded_and_displaces_no_older_copy():
    rng = random.Random(1)
    labels = {}
    for now_ms in range(START_MS, START_MS + WEEK_MS, HOUR_MS):
        labels = receive(labels, NO_LABEL, now_ms)
    before = set(labels)
    for number in range(1, 1_000):
        label = CopyLabel(is_complete=rng.random() < 0.5, origin=rng.randbytes(16))
        labels = receive(labels, label, now_ms + number)
    assert before <= set(labels)
    assert len(labels) <= len(before) + 20


def test_recent_copies_give_way_to_a_complete_copy_only(root, part):
    for number in range(4):
        deliver(root, [part(5_000)], START_MS + number)
    with pytest.raises(Refused, match="quota"):
        deliver(root, [part(5_000)], START_MS + 4, quota_bytes=23_000, label=INCOMPLETE)
    assert times_in(root) == [3, 2, 1, 0]
    deliver(root, [part(10_000)], START_MS + 5, quota_bytes=23_000)
    assert times_in(root) == [5, 3, 0]


def test_replaced_machines_last_copy_never_gives_way(root, part):
    for number in range(2):
        deliver(root, [part(5_000)], START_MS + number)
    label = CopyLabel(generation=b"new")
    with pytest.raises(Refused, match="quota"):
        deliver(root, [part(5_000)], START_MS + 2, quota_bytes=12_000, label=label)


@pytest.mark.parametrize("later_ms", [1, 20 * DAY_MS])
def test_recent_or_expired_copy_makes_room_on_a_full_disk(root, part, monkeypatch, later_ms):
    def disk_usage(_path):
        return SimpleNamespace(free=17_000 - 5_500 * len(stored(root)))

    for day in range(3):
        deliver(root, [part(5_000)], START_MS + day * min(DAY_MS, later_ms))
    before = times_in(root)
    now_ms = START_MS + before[0]
    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    with pytest.raises(Refused, match="nearly full"):
        deliver(root, [part(50_000)], now_ms)
    assert times_in(root) == before, "nothing is deleted for a copy that cannot fit"
    deliver(root, [part(5_000)], now_ms + later_ms)
    assert times_in(root) == [before[0] + later_ms, before[0], 0]


def test_folder_gets_each_part_once_and_in_one_pass(root, part, monkeypatch):
    def open_without_append(path, mode="r", *arguments, **options):
        if "a" in mode and path.is_relative_to(root):
            raise OSError(errno.EPERM, "not permitted")
        return real_open(path, mode, *arguments, **options)

    real_open = Path.open
    monkeypatch.setattr(Path, "open", open_without_append)
    monkeypatch.setattr(os.path, "samestat", lambda *_: False)  # rclone's inodes change
    root.mkdir()
    layout.Layout.SHARED.save(root)
    copies = [[part()]]
    full = part(2 * transfer.CHUNK_BYTES)
    copies += ([full, part(base=full.id)] for _ in range(10))
    for parts in copies:
        with ExitStack() as stack:
            files = list(zip(offers_of(parts), (made.path for made in parts), strict=True))
            transfer.OutgoingCopy(stack, files).store_in(root, DEVICE.public_key)
    assert len(list(root.rglob("full"))) == 2
    assert len(stored(root)) < len(copies)
    monkeypatch.undo()
    assert {sealed.verify_copy(copy.path)[0].id for copy in stored(root)[:-1]} == {full.id}


@pytest.mark.parametrize("is_folder", [False, True])
async def test_damage_is_labeled_and_the_next_offer_repairs_all_copies(tmp_path, part, is_folder):
    home = Home(tmp_path / "home")
    root = store.held_folder(home)
    full = part()
    for number in range(3):
        parts = [full, part(base=full.id)]
        deliver(root, parts, START_MS + number, is_owners_folder=is_folder)
    flip_bit(stored(root)[0].files()[0])
    await transfer.CopyHolder(SimpleNamespace(home=home)).verify()
    assert all(copy.label.is_damaged for copy in stored(root))
    assert survey.newest_times(home, DEVICE.public_key) == (0, 0)

    assert deliver(root, parts, START_MS + 3, is_owners_folder=is_folder) == full.size_bytes
    assert [len(sealed.verify_copy(copy.path)) for copy in stored(root)] == [2] * 4
    assert not any(copy.label.is_damaged for copy in stored(root))


def test_copy_in_a_folder_of_0_8_can_be_moved_alone(root, part, tmp_path):
    root.mkdir()
    (root / layout.MARKER).write_text("Sealed copies of Akshi nodes.")
    assert layout.set_up(root, share_parts=None)
    full = part()
    for number in range(2):
        deliver(root, [full, part(base=full.id)], START_MS + number, is_owners_folder=True)
    assert len(sealed.verify_copy(stored(root)[0].path.rename(tmp_path / "moved"))) == 2


@pytest.mark.parametrize(("share_parts", "stands_alone"), [(None, False), (False, True)])
def test_folder_without_hard_links_shares_parts_by_default(
    root, part, monkeypatch, share_parts, stands_alone
):
    def refuse(*_):
        raise OSError(errno.EPERM, "not permitted")

    monkeypatch.setattr(os, "link", refuse)
    root.mkdir()
    layout.set_up(root, share_parts=share_parts)
    assert layout.set_up(root, share_parts=None) is stands_alone
    full = part()
    for number in range(2):
        deliver(root, [full, part(base=full.id)], START_MS + number, is_owners_folder=True)
    newest, first = stored(root)
    assert newest.needs() == (None if stands_alone else first.path)
    assert len(sealed.verify_copy(newest.path)) == 2


def test_repeated_offer_labels_only_a_copy_without_a_label(root, part):
    parts = [part()]
    deliver(root, parts, START_MS)
    (copy,) = stored(root)
    deliver(root, parts, START_MS, label=INCOMPLETE)
    assert copy.label.is_complete
    (copy.path / "label").unlink()
    deliver(root, parts, START_MS, label=INCOMPLETE)
    assert not copy.label.is_complete


def test_any_request_yields_a_label_or_a_refusal():
    rng = random.Random(1)
    values = [True, False, "", "ab" * 16, "ab" * 999, "xy" * 16, 1, None, [], {}]
    labels = set()
    for _ in range(1_000):
        request = {key: rng.choice(values) for key in ("complete", "origin", "generation")}
        with suppress(StreamRefused):
            labels.add(transfer.parse_label(request))
    assert len(labels) == 4
    assert transfer.parse_label({}) == NO_LABEL


def test_unreadable_label_counts_as_none(tmp_path):
    rng = random.Random(1)
    for size in range(200):
        (tmp_path / "label").write_bytes(rng.randbytes(size))
        assert CopyLabel.load(tmp_path) == NO_LABEL
