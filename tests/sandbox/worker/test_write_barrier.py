"""Copying pages back restores every byte, and never makes other memory writable."""

import ctypes
import mmap
import random
import signal
import subprocess
import sys

import pytest
import wasmtime

from sandbox.kernel import seccomp
from sandbox.worker import snapshot as snapshots
from sandbox.worker import write_barrier
from tests.sandbox.worker.small_guest import Guest, snapshot_of

pytestmark = pytest.mark.skipif(seccomp.table() is None, reason="templates need Linux")


@pytest.fixture
def guest():
    guest = Guest()
    guest.scribble(random.Random(0))
    return guest


@pytest.fixture
def busy(guest):
    """A snapshot whose barrier is active."""
    snapshot = snapshot_of(guest)
    for _ in range(snapshots.DISCARDS_BEFORE_BARRIER):
        assert not snapshot.barrier.is_active
        snapshot.restore()
    assert snapshot.barrier.is_active
    yield snapshot
    snapshot.barrier.stop()


def write_like_a_task(guest, chance):
    """Write from the guest and from the host, to pages that may or may not have been saved."""
    size = max(map(len, guest.state.memories()))
    guest.call("store", 70_000, chance.getrandbits(64))
    for _ in range(chance.randrange(4)):
        boundary = chance.randrange(mmap.PAGESIZE, size, mmap.PAGESIZE)
        at = chance.choice([0, size - 8, boundary - chance.randrange(9)])
        guest.call("store", at, chance.getrandbits(64))
    if chance.random() < 0.2:
        guest.call("fill", chance.randrange(size - 100_000), chance.randrange(100_000))
    if chance.random() < 0.1:
        guest.scribble(chance)


@pytest.mark.parametrize("seed", range(10))
def test_restore_undoes_every_write_with_and_without_the_barrier(guest, busy, monkeypatch, seed):
    chance = random.Random(seed)
    monkeypatch.setattr(snapshots, "RESTORES_PER_BARRIER", 30)
    monkeypatch.setattr(write_barrier, "SAVED_BYTES_MAX", chance.randrange(200_000, 400_000))
    imported = guest.contents()
    states = set()
    for _ in range(90):
        write_like_a_task(guest, chance)
        assert guest.contents() != imported
        assert busy.can_restore()
        states.add(busy.barrier.is_active)
        busy.restore()
        assert guest.contents() == imported
    assert states == {True, False}


def test_barrier_stops_at_its_limit_without_losing_a_write(guest, busy, monkeypatch):
    limit_bytes = 4 * mmap.PAGESIZE
    monkeypatch.setattr(write_barrier, "SAVED_BYTES_MAX", limit_bytes)
    guest.call("fill", 0, limit_bytes)
    assert busy.barrier.is_active
    guest.call("fill", 0, 2 * limit_bytes)
    assert not busy.barrier.is_active
    assert max(guest.contents(), key=len).startswith(2 * limit_bytes * b"\7")


def test_barrier_that_has_stopped_starts_again(guest, busy):
    busy.barrier.stop()
    for _ in range(snapshots.RESTORES_PER_BARRIER):
        assert not busy.barrier.is_active
        busy.restore()
    assert busy.barrier.is_active


def test_grown_memory_keeps_its_bytes_and_cannot_be_restored(guest, busy):
    guest.call("store", 8, 0x0102)
    before = max(guest.state.memories(), key=len)
    while (memory := max(guest.state.memories(), key=len)).start == before.start:
        guest.call("grow")
        guest.call("store", len(memory) - 4, 1)
        assert not busy.can_restore()
    assert ctypes.string_at(memory.start + 8, 2) == b"\2\1"


def test_write_to_the_guard_region_still_traps(guest, busy):
    with pytest.raises(wasmtime.WasmtimeError, match="out of bounds"):
        guest.call("overrun")
    assert not busy.barrier.is_active, "the guard region, and not a bounds check, must stop it"


MOVED = """\
import ctypes, mmap, resource
from sandbox.kernel import seccomp
from sandbox.worker.write_barrier import WriteBarrier
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
area = mmap.mmap(-1, 2 * mmap.PAGESIZE)
start = ctypes.addressof(ctypes.c_char.from_buffer(area))
memories = [range(start, start + len(area))]
barrier = WriteBarrier(seccomp.table(), lambda: memories)
barrier.start()
ctypes.memset(start, 1, 1)
print("written", flush=True)
memories.clear()
ctypes.memset(start + mmap.PAGESIZE, 1, 1)
"""


@pytest.mark.slow("processes")
def test_addresses_that_a_memory_has_left_are_not_made_writable():
    done = subprocess.run([sys.executable, "-c", MOVED], capture_output=True, check=False)
    assert (done.stdout, done.returncode) == (b"written\n", -signal.SIGSEGV)
