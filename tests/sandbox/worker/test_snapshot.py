"""A snapshot restores every byte of a guest's memories, or says that it cannot."""

import mmap
import os
import random

import pytest

from sandbox.kernel import seccomp
from sandbox.runtimes.python.build import RuntimeNotBuilt, check_restorable
from sandbox.worker import snapshot as module
from sandbox.worker.snapshot import GuestSnapshot
from tests.sandbox.worker.small_guest import COMPONENT, Guest, snapshot_of

pytestmark = pytest.mark.skipif(seccomp.table() is None, reason="templates need Linux")


@pytest.mark.parametrize("seed", range(10))
def test_restore_undoes_every_write_since_the_snapshot(seed):
    chance = random.Random(seed)
    guest = Guest()
    guest.scribble(chance)
    imported = guest.contents()
    snapshot = snapshot_of(guest)
    for _ in range(3):
        assert guest.contents() == imported
        guest.scribble(chance)
        assert guest.contents() != imported
        assert snapshot.can_restore()
        snapshot.restore()


def test_only_mutable_globals_are_read():
    assert sorted(Guest().state.globals()) == [1, 3]


@pytest.mark.parametrize("change", ["set", "grow"])
def test_changed_global_or_grown_memory_cannot_be_restored(change):
    guest = Guest()
    snapshot = snapshot_of(guest)
    assert snapshot.can_restore()
    guest.call(change)
    assert not snapshot.can_restore()


def test_guest_with_a_memory_that_was_not_found_has_no_snapshot():
    guest = Guest(COMPONENT.replace('(memory (export "memory") 1)', "(memory 1)"))
    assert not snapshot_of(guest).can_restore()


def test_guest_that_is_too_large_has_no_snapshot(monkeypatch):
    monkeypatch.setattr(module, "BYTES_MAX", 1 << 20)
    assert not snapshot_of(Guest()).can_restore()


def test_kernel_that_discards_no_pages_fails_the_self_test_without_harm(monkeypatch):
    monkeypatch.setattr(mmap, "MADV_DONTNEED", mmap.MADV_NORMAL)
    guest = Guest()
    guest.scribble(random.Random(0))
    imported = guest.contents()
    assert not snapshot_of(guest).can_restore()
    assert guest.contents() == imported


@pytest.mark.parametrize(
    "change",
    [
        lambda file: os.write(file, b"x"),
        lambda file: os.ftruncate(file, 0),
        lambda file: mmap.mmap(file, mmap.PAGESIZE),
    ],
    ids=["write", "truncate", "map"],
)
def test_descriptor_cannot_change_the_snapshot_even_before_it_is_closed(change):
    snapshot = GuestSnapshot(seccomp.table())
    with pytest.raises(PermissionError):
        change(snapshot.descriptor)
    snapshot.seal()


RUNTIME = 2 * "\n  (memory (;0;) 1)" + 5 * "\n  (core func (canon resource.new 0))"


@pytest.mark.parametrize(
    "more",
    [
        *(f"table.{name} 0" for name in ("set", "grow", "fill", "copy", "init")),
        "elem.drop 0",
        "data.drop 0",
        "(memory (;1;) 1)",
        "(core func (canon resource.new 1))",
        "(core func (canon context.set i32 0))",
    ],
)
def test_runtime_with_state_that_is_not_restored_is_not_built(more):
    check_restorable(RUNTIME)
    with pytest.raises(RuntimeNotBuilt):
        check_restorable(f"{RUNTIME}\n  {more}")
