"""The `akshi_testnet` fixture. Enable it with ``pytest_plugins = ["testnet.pytest_plugin"]``."""

import contextlib
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Protocol

import pytest

from akshi_mesh.errors import UsageError
from testnet.mesh import LocalMesh, running_mesh, running_named_mesh


class StartTestnet(Protocol):
    """The type of the fixture, for annotating a test."""

    def __call__(
        self, nodes: int | Mapping[str, str | Path | None] = 3, *, config: str | Path | None = None
    ) -> LocalMesh: ...


@pytest.fixture
def akshi_testnet() -> Iterator[StartTestnet]:
    """Start connected nodes with ``akshi_testnet(nodes=3, config="runtime.toml")``.

    Those nodes trust each other fully. ``akshi_testnet({"acme": "acme.toml", "shop": None})`` gives
    each node its own name and configuration instead, and only the trust that `mesh.trust` adds.

    The nodes are stopped and deleted after the test. If it fails, pytest shows their logs.
    """
    with contextlib.ExitStack() as stack:

        def start(
            nodes: int | Mapping[str, str | Path | None] = 3, *, config: str | Path | None = None
        ) -> LocalMesh:
            # pytest's own tmp_path is often too long for a Unix socket.
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="akshi-")))
            path = None if config is None else Path(config)
            if not isinstance(nodes, Mapping):
                running = running_mesh(directory, nodes, config=path, own_clocks=True)
            elif path is None:
                running = running_named_mesh(directory, nodes, own_clocks=True)
            else:
                raise UsageError("named nodes have their own configurations", hint="remove config=")
            mesh = stack.enter_context(running)
            stack.callback(_print_logs, mesh)
            return mesh

        yield start


def _print_logs(mesh: LocalMesh) -> None:
    for _, name, text in mesh.log.read():
        print(f"{name}  {text}")
