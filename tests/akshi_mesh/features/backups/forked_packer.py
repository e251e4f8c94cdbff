"""Run the packer as a fork, for the tests that make many copies."""

import os
import select
import socket
import socketserver
import sys
import tempfile
import threading
from contextlib import suppress

import pytest

from akshi_mesh.features.backups import making
from tests.akshi_mesh.features.backups import packer_relay
from tests.forks import Fork

PACKER = (sys.executable, "-c", "from akshi_mesh.program.packer import main; main()")
POLL_S = 0.05


class _PackerHandler(socketserver.BaseRequestHandler):
    """Runs a packer on the streams of one relay, and stops it if that relay is stopped."""

    def handle(self):
        _, streams, _, _ = socket.recv_fds(self.request, 1, 3)
        if not streams:
            return
        stdin, stdout, stderr = streams
        with Fork(PACKER, stdin=stdin, stdout=stdout, stderr=stderr) as packer:
            for stream in streams:
                os.close(stream)
            while packer.poll() is None:
                if select.select([self.request], [], [], POLL_S)[0]:
                    packer.terminate()
                    break
        with suppress(BrokenPipeError):
            self.request.sendall(str(packer.returncode).encode())


@pytest.fixture
def forked_packer(monkeypatch):
    """Fork the packers of the nodes in this process, and of the forked nodes that start later."""
    with (
        tempfile.TemporaryDirectory(prefix="akshi") as folder,
        socketserver.ThreadingUnixStreamServer(f"{folder}/socket", _PackerHandler) as server,
    ):
        monkeypatch.setenv(packer_relay.ADDRESS_VARIABLE, server.server_address)
        monkeypatch.setattr(making, "_PACKER", packer_relay.command(server.server_address))
        threading.Thread(target=server.serve_forever, args=(POLL_S,)).start()
        yield
        server.shutdown()
