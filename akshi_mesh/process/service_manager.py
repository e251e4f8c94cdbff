"""Tell the service manager, if there is one, how the node's start is going. See sd_notify(3)."""

import os
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

EXTEND_EVERY_S: Final = 30.0
EXTENSION_S: Final = 300  # as long as the unit's own start timeout


def notify_ready() -> None:
    _notify("READY=1")


@contextmanager
def extending_start_timeout() -> Iterator[None]:
    """Keep the start from timing out during the block.

    Otherwise, systemd would kill a long migration, and begin it again forever.
    """
    is_done = threading.Event()

    def extend() -> None:
        while not is_done.wait(EXTEND_EVERY_S):
            _notify(f"EXTEND_TIMEOUT_USEC={EXTENSION_S * 1_000_000}")

    if "NOTIFY_SOCKET" in os.environ:
        threading.Thread(target=extend, name="start-timeout", daemon=True).start()
    try:
        yield
    finally:
        is_done.set()


def _notify(message: str) -> None:
    if address := os.environ.get("NOTIFY_SOCKET"):
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager, suppress(OSError):
            manager.connect(address.replace("@", "\0", 1) if address[0] == "@" else address)
            manager.send(message.encode())
