"""Measure attaching and replicating files, beside Syncthing.

Both systems get the same incompressible "photos" of 2 to 6 MB, on two connected servers. Our CPU
time includes the client that uploads them. Syncthing finds them in its folder, and so stores one
copy fewer.

For memory, a new client attaches one file, and reads it back from the other node. The result is
the worst ratio among the peaks of the client and the two nodes.
"""

import os
import random
import subprocess
import sys
import time
from functools import partial
from pathlib import Path
from typing import Final

from akshi_mesh.client import File
from bench.figure import Promise, Sample
from bench.local_node import peak_mib, temporary_directory, tree_cpu_s
from bench.node_commands import pid_of
from bench.peers.programs import conda_program, idle_cpu_s, run_isolated
from bench.records import JOURNAL, TIMEOUT_S, connect, running_node

SYNCTHING: Final = "syncthing=2.0.15"
MB: Final = 1_000_000
_ROUND_TRIP: Final = f"""
import hashlib, pathlib, sys
from akshi_mesh.client import connect

laptop_home, office_home, path = map(pathlib.Path, sys.argv[1:])
with connect(home=laptop_home) as laptop, connect(home=office_home) as office:
    entry = laptop.append({JOURNAL!r}, "a video", files=[path])
    assert laptop.wait_synced(entry, peer="office", wait_s={TIMEOUT_S})
    with office.open(entry, 0) as file:
        assert hashlib.file_digest(file, "sha256").hexdigest() == entry["files"][0]["sha256"]
print(flush=True)
sys.stdin.read()
"""


def promises(scale: float, rounds: int) -> list[Promise]:
    """Return the benchmarks, each of which reports the median of `rounds` runs."""
    single = [
        Promise("photos_vs_syncthing", "s", 2.5, 1.5, partial(_photos, round(1_000 * MB * scale))),
        Promise("file_memory_growth", "MiB", 1.2, 1.0, partial(_memory_growth, scale)),
    ]
    return [promise.as_median(rounds) for promise in single]


def _write_random(path: Path, size_bytes: int) -> None:
    with path.open("wb") as file:
        for start in range(0, size_bytes, MB):
            file.write(os.urandom(min(MB, size_bytes - start)))


def _photos(total_bytes: int) -> Sample:
    draw = random.Random(1)
    with temporary_directory() as path:
        (path / "photos").mkdir()
        while total_bytes > 0:
            size_bytes = draw.randint(2 * MB, 6 * MB)
            _write_random(path / "photos" / f"{total_bytes}.jpg", size_bytes)
            total_bytes -= size_bytes
        ours_s = _replicate_s(list((path / "photos").iterdir()))
        program = conda_program(SYNCTHING)
        return Sample(ours_s, run_isolated("bench.peers.with_syncthing", program, path))


def _replicate_s(photos: list[Path]) -> float:
    with (
        temporary_directory() as path,
        running_node(path, "laptop") as laptop,
        running_node(path, "office") as office,
    ):
        connect(office, laptop)
        orders = laptop.client.records(JOURNAL)
        wait_synced = partial(laptop.client.wait_synced, peer="office", wait_s=TIMEOUT_S)
        wait_synced(orders.update("first", {}))
        pids = [pid_of(office), pid_of(laptop)]
        before_s = idle_cpu_s(pids) + time.process_time()
        writes = [orders.update(photo.stem, {"photo": File(photo)}) for photo in photos]
        have_arrived = all(map(wait_synced, writes))
        assert have_arrived, "the photos did not arrive"
        return time.process_time() + sum(map(tree_cpu_s, pids)) - before_s


def _memory_growth(scale: float) -> Sample:
    samples = map(
        Sample, _peaks_mib(round(2**30 * scale)), _peaks_mib(round(100 * MB * scale)), strict=False
    )
    return max(samples, key=lambda sample: sample.ratio)


def _peaks_mib(size_bytes: int) -> list[float]:
    with (
        temporary_directory() as path,
        running_node(path, "laptop") as laptop,
        running_node(path, "office") as office,
    ):
        connect(office, laptop)
        _write_random(path / "video.mp4", size_bytes)
        paths = (laptop.home.path, office.home.path, path / "video.mp4")
        command = (sys.executable, "-c", _ROUND_TRIP, *paths)
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as client:
            is_done = client.stdout is not None and client.stdout.readline()
            assert is_done, "the client failed"
            return [peak_mib(pid) for pid in (client.pid, pid_of(laptop), pid_of(office))]
