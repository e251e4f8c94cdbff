"""Run a real nats-server that keeps its address and its mail when it is killed."""

import contextlib
import threading
from pathlib import Path

from testnet.broker import running_broker

SETTINGS = 'write_deadline: "120s"\nauthorization { timeout: 30 }'  # as advised for slow links


class SoakBroker:
    """The server dies with the thread that starts it."""

    def __init__(self, folder: Path) -> None:
        self.address = "127.0.0.78:-1"  # no outgoing connection takes a port of this address
        self.outage_lock = threading.Lock()
        self._folder = folder
        self._running = contextlib.ExitStack()

    def start(self) -> None:
        server = running_broker(self._folder, SETTINGS, listen=self.address)
        self.address = self._running.enter_context(server).url.removeprefix("nats://")

    def kill(self) -> None:
        self._running.close()
