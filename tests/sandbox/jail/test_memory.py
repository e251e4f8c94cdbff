"""When a program's memory is measured, and which system memory is attributed to it."""

import math
import os
import subprocess
import tempfile
from contextlib import closing

import pytest

from sandbox.jail.memory import PinnedPages, TreeMemory
from tests.testnet.pair import wait_until

pytestmark = pytest.mark.slow("processes")


@pytest.mark.parametrize(
    ("looks", "is_over"),  # each sample: unexplained MiB, packets so far
    [
        pytest.param([(300, 9_000), (600, 18_000)], True, id="it grows while the program sends"),
        pytest.param([(0, 9_000), (600, 9_010)], False, id="it grows by others"),
        pytest.param([(300, 9_000), (0, 9_000), (300, 18_000)], False, id="it comes and goes"),
        pytest.param([(2_000, 1)], True, id="the machine runs short"),
    ],
)
def test_pinned_pages_count_only_if_they_grow_while_program_sends(
    looks: list[tuple[int, int]], is_over: bool
) -> None:
    pinned = PinnedPages(0)
    found = [
        pinned.is_over(512 << 20, unexplained=mb << 20, packets=packets, available=1 << 30)
        for mb, packets in looks
    ]
    assert any(found) == is_over


def test_memory_is_measured_after_process_activity_and_rarely_when_idle(monkeypatch):
    def looks() -> list[bool]:
        memory.is_over(shell.pid, 1 << 30)
        return [memory.may_have_grown() for _ in range(10)]

    with (
        subprocess.Popen(["sh", "-c", "cat; :"], stdin=-1, stdout=-1, bufsize=0) as shell,
        closing(TreeMemory()) as memory,
    ):
        assert memory.may_have_grown()
        shell.stdin.write(b"a")
        assert shell.stdout.read(1) == b"a"
        wait_until(lambda: looks() == [False] * 9 + [True], 30, "the program to rest")
        shell.stdin.write(b"b")
        assert shell.stdout.read(1) == b"b"
        monkeypatch.setattr("sandbox.jail.memory._SKIPPED_POLLS_MAX", math.inf)
        wait_until(memory.may_have_grown, 30, "a look")


def test_hosts_tmp_is_not_the_memory_of_a_process_that_shares_it():
    with (
        subprocess.Popen(["cat"], stdin=-1, stdout=-1, bufsize=0) as cat,
        tempfile.TemporaryFile(dir="/dev/shm") as other,
        closing(TreeMemory()) as memory,
    ):
        os.posix_fallocate(other.fileno(), 0, 16 << 20)
        cat.stdin.write(b"a")
        assert cat.stdout.read(1) == b"a"
        assert 0 < memory.resident(cat.pid) < 16 << 20
