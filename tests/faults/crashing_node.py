"""A node with a service that fails when a file named after a fault appears in the home."""

import errno
import os
import sys
import time
from pathlib import Path

import trio

from akshi_mesh import node
from akshi_mesh.features.secrets.known import open_secrets
from akshi_mesh.node_services import NodeServices
from akshi_mesh.process import restart
from akshi_mesh.program.main import main
from sync.storage import database


def is_triggered(name):
    trigger = Path(os.environ["AKSHI_HOME_DIR"], name)
    if not trigger.exists():
        return False
    trigger.unlink()
    return True


async def fail(task_status):
    task_status.started()
    while not is_triggered("bug"):
        await trio.sleep(0.05)
    raise KeyError(os.environ["WEATHER_TOKEN"])


async def hang_in_cleanup(task_status):
    task_status.started()
    try:
        await trio.sleep_forever()
    finally:
        if is_triggered("hang"):
            time.sleep(600)


def flush(descriptor, **_):
    if is_triggered("fsync"):
        raise OSError(errno.EIO, "Input/output error")


def open_secrets_or_fail(*args):
    if is_triggered("failed-start"):
        raise OSError(errno.EIO, "Input/output error")
    return open_secrets(*args)


if __name__ == "__main__":
    connect = NodeServices.connect
    NodeServices.connect = lambda services: [*connect(services), fail, hang_in_cleanup]
    database.flush_to_disk = flush
    node.open_secrets = open_secrets_or_fail
    restart.FIRST_DELAY_S = restart.DELAY_S_MAX = 600 if is_triggered("long-delay") else 0.01
    sys.exit(main())
