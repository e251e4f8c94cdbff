"""A node on a private disk that can be filled, freed and made read-only."""

import contextlib
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO

import pytest

from akshi_mesh.client import Client
from tests.forks import ForkedNode

OWN_DISK = Path(__file__).with_name("own_disk.py")


class OnDisk(ForkedNode):
    """A node whose home is accessed through its mount namespace."""

    @property
    def client(self) -> Client:
        # The path from outside the namespace, short enough for a socket.
        outside = Path(f"/proc/{self.command[3]}/root{self.home.path}")
        token = (outside / "security" / "api.token").read_text().strip()
        return Client(outside / "run" / "api.sock", token=token)


@dataclass(slots=True)
class Disk:
    """The private disk. Its processes see it at `path`, and the test at `outside`."""

    path: Path
    holder: subprocess.Popen[str]

    @property
    def outside(self) -> Path:
        return Path(f"/proc/{self.holder.pid}/root{self.path}")

    @property
    def command(self) -> list[str]:
        return [sys.executable, str(OWN_DISK), "enter", str(self.holder.pid)]

    def fill(self) -> None:
        """Use up all free space."""
        with contextlib.suppress(OSError), (self.outside / "ballast").open("ab") as ballast:
            for size in (65_536, 4_096, 1):
                with contextlib.suppress(OSError):
                    while True:
                        ballast.write(bytes(size))
                        ballast.flush()

    def free(self) -> None:
        (self.outside / "ballast").unlink()

    def remount(self, how: str) -> None:
        assert self.holder.stdin is not None
        self.holder.stdin.write(f"{how}\n")
        self.holder.stdin.flush()
        assert _line(self.holder.stdout) == "done"


@contextmanager
def node_on_a_disk(config: str, *, kib: int) -> Iterator[tuple[OnDisk, Disk]]:
    """Yield a node whose home is on a disk of `kib` KiB. Skip if namespaces are unavailable."""
    with tempfile.TemporaryDirectory(prefix="akshi-", dir="/tmp") as short:
        home = Path(short) / "n"
        node = OnDisk.create("n", home, config)
        holder = subprocess.Popen(
            [sys.executable, str(OWN_DISK), "hold", str(home), str(kib)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        try:
            if _line(holder.stdout) != "held":
                assert holder.stderr is not None
                pytest.skip(f"no mount namespace here: {holder.stderr.read().splitlines()[-1:]}")
            disk = Disk(home, holder)
            node.command = disk.command
            try:
                yield node, disk
            finally:
                node.stop()
        finally:
            holder.kill()
            holder.communicate()


def _line(stream: IO[str] | None) -> str:
    assert stream is not None, "asked for"
    return stream.readline().strip()
