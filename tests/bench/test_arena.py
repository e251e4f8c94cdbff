"""Contestants keep their servers between turns, and each is charged only for its own."""

import subprocess
import sys
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from bench.arena import Arena
from bench.local_node import cpu_s

pytestmark = pytest.mark.slow("processes")

BURN_S = 0.5
SERVER = f"""
import sys, time
for _ in sys.stdin:
    until_s = time.process_time() + {BURN_S}
    while time.process_time() < until_s: pass
    print(flush=True)
"""


@contextmanager
def server():
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-ISc", SERVER], stdin=pipe, stdout=pipe) as process:
        yield process


def burn(process):
    process.stdin.write(b"\n")
    process.stdin.flush()
    process.stdout.readline()


def test_servers_start_once_and_stop_with_the_run():
    with ExitStack() as running:
        arena = Arena(running)
        process = arena.started(server)
        assert arena.started(server) is process
        assert process.poll() is None
    assert process.poll() == 0


def test_cpu_time_counts_only_the_used_servers():
    with ExitStack() as running:
        arena = Arena(running)

        @contextmanager
        def dependent():
            arena.started(server)
            with server() as process:
                yield process

        arena.started(dependent)
        shared = arena.started(server)
        work = partial(burn, shared)
        unused_s = arena.cpu_s(work, dependent)
        used_s = arena.cpu_s(work, dependent, server)
        assert unused_s < cpu_s(shared.pid) / 4 < used_s
