"""The `akshi_testnet` fixture. Enable it with ``pytest_plugins = ["testnet.pytest_plugin"]``."""

import contextlib
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from testnet.mesh import LocalMesh, running_mesh


@pytest.fixture
def akshi_testnet() -> Iterator[Callable[..., LocalMesh]]:
    """Start connected nodes with ``akshi_testnet(nodes=3, config="runtime.toml")``.

    The nodes are stopped and deleted after the test. If it fails, pytest shows their logs.
    """
    with contextlib.ExitStack() as stack:

        def start(nodes: int = 3, *, config: str | Path | None = None) -> LocalMesh:
            # pytest's own tmp_path is often too long for a Unix socket.
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="akshi-")))
            path = None if config is None else Path(config)
            mesh = stack.enter_context(running_mesh(directory, nodes, config=path))
            stack.callback(_print_logs, mesh)
            return mesh

        yield start


def _print_logs(mesh: LocalMesh) -> None:
    for _, name, text in mesh.log.read():
        print(f"{name}  {text}")
