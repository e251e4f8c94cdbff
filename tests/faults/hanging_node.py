"""A node whose event loop gets stuck when a file named after one of `FAULTS` appears in the home.

A hang takes `HANG_S` only from then on, so that a busy machine cannot cause one earlier.
"""

import itertools
import os
import re
import signal
import sys
import time
from pathlib import Path

import trio

from akshi_mesh.node_services import NodeServices
from akshi_mesh.process import hang_watchdog, restart
from akshi_mesh.program.main import main

HANG_S = 1.0


def spin():
    while True:
        pass


def block():
    time.sleep(600)


def backtrack():
    re.match(r"(a+)+$", "a" * 99 + "!")


def compute_in_c():
    sum(itertools.repeat(0))


def be_stopped():
    signal.raise_signal(signal.SIGSTOP)
    time.sleep(0.1)  # so that the monitor sees this iteration again


def stay_busy():
    """Use more CPU time than any timer allows, but in short iterations."""
    until_s = time.thread_time() + 2 * HANG_S
    while time.thread_time() < until_s:
        yield


FAULTS = (spin, block, backtrack, compute_in_c, be_stopped, stay_busy)


async def get_stuck(task_status):
    task_status.started()
    home = Path(os.environ["AKSHI_HOME_DIR"])
    for fault in itertools.cycle(FAULTS):
        await trio.sleep(0.01)
        if (home / fault.__name__).exists():
            (home / fault.__name__).unlink()
            usual_s = hang_watchdog.HANG_S
            hang_watchdog.HANG_S = HANG_S
            await trio.sleep(0.2)  # the timers are set again after a pause
            for _ in fault() or ():
                await trio.lowlevel.checkpoint()
            hang_watchdog.HANG_S = usual_s
            await trio.sleep(1.1)
            (home / f"survived-{fault.__name__}").touch()


if __name__ == "__main__":
    connect = NodeServices.connect
    NodeServices.connect = lambda services: [*connect(services), get_stuck]
    restart.FIRST_DELAY_S = restart.DELAY_S_MAX = 0.01
    sys.exit(main())
