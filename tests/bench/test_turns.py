"""Contestants keep their servers between turns, and each is charged only for its own."""

import subprocess
import sys
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from bench.local_node import cpu_s
from bench.turns import Turns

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
        turns = Turns(running)
        process = turns.started(server)
        assert turns.started(server) is process
        assert process.poll() is None
    assert process.poll() == 0


def test_cpu_time_counts_only_the_used_servers():
    with ExitStack() as running:
        turns = Turns(running)

        @contextmanager
        def dependent():
            turns.started(server)
            with server() as process:
                yield process

        turns.started(dependent)
        shared = turns.started(server)
        work = partial(burn, shared)
        unused_s = turns.cpu_s(work, dependent)
        used_s = turns.cpu_s(work, dependent, server)
        assert unused_s < cpu_s(shared.pid) / 4 < used_s
