"""The format of sealed files, and a holder's store of them."""

import hashlib
import io
import os
import shutil
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from nacl.public import SealedBox

from akshi_mesh.context.home_hooks import StoredFile
from akshi_mesh.errors import Refused
from akshi_mesh.features.backups import store
from akshi_mesh.features.backups.file_transfer.receiving import FilesOffer, receive_files
from akshi_mesh.features.backups.retention import DAY_MS
from akshi_mesh.features.backups.sealed_files import file_list
from akshi_mesh.features.backups.sealed_files.segments import (
    CONTENT_BYTES,
    SEGMENT_BYTES,
    SealedFile,
)
from akshi_mesh.features.backups.sealed_files.store import VERIFY_DAYS, SealedFileStore, save_list
from akshi_mesh.features.backups.settings import CopyPermit, sealing_key
from akshi_mesh.transport.streams.errors import StreamRefused
from identity.errors import Malformed
from tests.akshi_mesh.features.backups.sealed_parts import (
    DEVICE,
    RECOVERY,
    THIEF,
    deliver,
    flip_bit,
    part_maker,
    stored,
)

PERMIT = CopyPermit.sign(RECOVERY, DEVICE.public_key, "server")
START_MS = 20_000 * DAY_MS


def sealed(content, permit=PERMIT):
    described = StoredFile("a", "a", len(content), hashlib.sha256(content).hexdigest())
    return SealedFile.of(described, permit)


class Holder:
    """A device's folder that has one copy."""

    def __init__(self, tmp_path):
        self.root = tmp_path / "held"
        self.files = SealedFileStore(store.folder_of(self.root, DEVICE.public_key))
        self._make = part_maker(tmp_path / "parts")
        self.copy(0)

    def copy(self, day, size=100):
        deliver(self.root, [self._make(size)], START_MS + day * DAY_MS)

    def offer(self, *contents, quota_bytes=None):
        """Give the newest copy a list, store the files that fit, and return the plan."""
        listed = save_list(stored(self.root)[0].path, file_list.encode(map(sealed, contents)))
        plan = self.files.plan(listed, quota_bytes)
        for index, start in plan.wanted:
            file = listed[index]
            with self.files.open_partial(file, start) as target:
                for offset in file.offsets(start):
                    target.write(file.seal(io.BytesIO(contents[index]), offset, PERMIT))
            self.files.publish(file)
        return plan

    def path(self, content):
        return self.files.path_of(sealed(content).id)

    def read(self, content):
        with self.path(content).open("rb") as file:
            return b"".join(sealed(content).unseal(file, SealedBox(sealing_key(RECOVERY))))


@pytest.fixture
def holder(tmp_path):
    return Holder(tmp_path)


@pytest.mark.parametrize("size", [0, 1, CONTENT_BYTES, CONTENT_BYTES + 1, 2 * CONTENT_BYTES])
def test_file_has_the_announced_size_and_opens(holder, size):
    content = os.urandom(size)
    holder.offer(content)
    assert holder.path(content).stat().st_size == sealed(content).size_bytes
    assert holder.read(content) == content


def test_id_depends_on_the_permit():
    other = CopyPermit.sign(THIEF, DEVICE.public_key, "server")
    assert sealed(b"roof").id != sealed(b"roof", other).id


def test_transfer_continues_after_the_last_intact_segment(holder):
    content = os.urandom(3 * CONTENT_BYTES)
    holder.offer(content)
    partial = holder.path(content).rename(holder.path(content).with_suffix(".partial"))
    flip_bit(partial)
    assert holder.offer(content).wanted == [(0, SEGMENT_BYTES)]
    assert holder.read(content) == content


def test_file_goes_once_no_copy_names_it(holder):
    holder.offer(b"kept", b"erased")
    for day in range(1, 62):
        assert day > 30 or holder.path(b"erased").exists()
        holder.copy(day)
        assert holder.offer(b"kept").wanted == []
    assert list(holder.files.sizes()) == [sealed(b"kept").id]


def test_files_outlive_their_copies_while_newer_copies_get_no_list(holder):
    holder.offer(b"roof")
    first = stored(holder.root)[0]
    for day in range(10, 120, 10):
        holder.copy(day)
    assert not first.path.exists()
    assert holder.read(b"roof") == b"roof"


def test_unreadable_list_releases_no_file(holder):
    holder.offer(b"roof")
    os.truncate(stored(holder.root)[0].path / "file-list", len(file_list.MAGIC) + 1)
    holder.files.delete_unlisted()
    assert holder.read(b"roof") == b"roof"


def test_second_list_for_a_copy_releases_no_file(holder):
    holder.offer(b"roof")
    holder.offer()
    assert holder.read(b"roof") == b"roof"


def test_list_with_another_size_replaces_only_a_damaged_file(holder):
    content = os.urandom(CONTENT_BYTES + 1)
    holder.offer(content)
    assert holder.files.plan([sealed(content)._replace(size_bytes=100)], None).wanted == []
    os.truncate(holder.path(content), SEGMENT_BYTES)
    assert holder.offer(content).wanted == [(0, 0)]


def test_held_files_never_give_way_to_new_ones(holder):
    old, new = os.urandom(50_000), os.urandom(50_000)
    holder.offer(old)
    holder.copy(1)
    plan = holder.offer(b"small", new, quota_bytes=70_000)
    assert (plan.wanted, plan.over_quota) == ([(0, 0)], 1)
    assert holder.read(old) == old


def test_damaged_file_is_found_within_a_month_and_wanted_again(holder):
    holder.offer(b"roof", b"door")
    flip_bit(holder.path(b"roof"))
    for day in range(VERIFY_DAYS):
        for file_id in holder.files.due_for_check(day * DAY_MS):
            holder.files.verify(file_id)
    assert holder.offer(b"roof", b"door").wanted == [(0, 0)]


def test_files_give_way_to_a_copy_on_a_full_disk_only_if_that_helps(holder, monkeypatch):
    def usage(_path):
        used = sum(path.stat().st_size for path in holder.root.rglob("*") if path.is_file())
        return real._replace(free=1_000_000 - used)

    real = shutil.disk_usage(holder.root)
    monkeypatch.setattr(shutil, "disk_usage", usage)
    large = os.urandom(800_000)
    assert holder.offer(b"small", large, os.urandom(800_000)).over_disk == 1
    with pytest.raises(Refused):
        holder.copy(1, 1_000_000)
    assert holder.path(large).exists()
    holder.copy(1, 300_000)
    assert list(holder.files.sizes()) == [sealed(b"small").id]


@given(st.binary(), st.booleans())
def test_any_list_is_parsed_or_refused(data, has_magic):
    data = file_list.MAGIC + data if has_magic else data
    try:
        files = file_list.decode(data)
    except Malformed:
        return
    assert file_list.encode(files) == data


@pytest.mark.parametrize(
    "change", [{"list_bytes": 0}, {"list_bytes": file_list.BYTES_MAX + 1}, {"part_id": b"short"}]
)
def test_malformed_offer_is_refused(change):
    offer = FilesOffer(bytes(32), bytes(32), 18)
    assert FilesOffer.parse(offer.request()) == offer
    with pytest.raises(StreamRefused):
        FilesOffer.parse(replace(offer, **change).request())


def test_file_lists_count_against_the_quota_for_files(tmp_path):
    holder = Holder(tmp_path)
    holder.offer(*(b"%d" % number for number in range(1_000)), quota_bytes=0)  # a list of 24 kB
    holder.copy(1)
    assert holder.offer(b"small", quota_bytes=20_000).over_quota == 1
    holder.copy(2)
    assert holder.offer(b"small", quota_bytes=30_000).over_quota == 0


async def test_file_list_beyond_the_quota_is_refused_before_it_is_sent(tmp_path):
    (copy,) = stored((holder := Holder(tmp_path)).root)
    offer = FilesOffer(copy.label.parts[-1], bytes(32), 2_000_000)
    stream = SimpleNamespace(request=offer.request())  # any transfer would fail
    with pytest.raises(Refused, match="files_quota_mb"):
        await receive_files(stream, holder.files.root.parent, 1_500_000, trio.CapacityLimiter(1))
