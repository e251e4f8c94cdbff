"""Keep the API's Unix socket in the node's home."""

from contextlib import ExitStack
from pathlib import Path

import structlog
import trio

from akshi_mesh.api.server import Api
from akshi_mesh.process.home import Home
from sandbox.pacing.ticks import wait_tick

log = structlog.get_logger()


async def serve_api(
    api: Api,
    home: Home,
    source: str | None,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve `api` on the Unix socket in the node's home directory, until cancelled.

    If the socket or its `run/` directory is deleted, it is recreated. The caller must hold the lock
    on `home`. `source` is the path of the configuration file.

    Raises:
        UsageError: The whole home was deleted, or another file occupies the socket's path.
        HomeBusy: The home was replaced by one in which another node is running.
    """
    with ExitStack() as held:
        while True:
            async with trio.open_nursery() as nursery:
                path = home.clear_socket_path()
                await nursery.start(api.run, path)
                task_status.started()
                task_status = trio.TASK_STATUS_IGNORED
                socket = _inode(path)
                while _inode(path) == socket:  # Poll, because unlinking a socket causes no event.
                    await wait_tick()
                nursery.cancel_scope.cancel()
            home.check()
            held.enter_context(home.record("node"))
            home.remember_config(source)
            log.warning("home.restored", path=str(home.run_path), why="it was removed")


def _inode(path: Path) -> int | None:
    try:
        return path.stat().st_ino
    except OSError:
        return None
