"""The client works next to a user's own `sync.py` or `identity.py`, without hiding that module."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from testnet.processes import NodeProcess

pytestmark = pytest.mark.slow("extended")

ECHO = '[[agents]]\nname = "echo"\nsource = "echo.py"\n'
ASK = """
import akshi_mesh.client
from akshi_mesh.features.journal import operations as journal
with akshi_mesh.client.connect() as node:
    node.call(journal.append, "notes", "kept")
    print(node.ask("self/echo", "hello" * 20_000)[-5:])
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    node = NodeProcess.create("n", tmp_path_factory.mktemp("n") / "n", ECHO)
    (node.home.path / "echo.py").write_text("def answer(task): return task.text")
    node.launch()
    try:
        node.wait_ready()
        yield node
    finally:
        node.stop()


def run(folder: Path, files: str, *argv: str, home: Path | None = None) -> str:
    for name in files.split():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text("MINE = 'mine'")
    environment = {**os.environ, "AKSHI_HOME_DIR": str(home or folder)}
    done = subprocess.run(
        [sys.executable, *argv], cwd=folder, env=environment, capture_output=True, check=False
    )
    return (done.stdout + done.stderr).decode()


@pytest.mark.parametrize(
    ("files", "own"),
    [
        ("sync.py identity.py sandbox.py", "sync"),
        ("identity/__init__.py", "identity"),
        ("sync/photos.py sandbox/a.py", "sync.photos"),
    ],
)
@pytest.mark.parametrize("is_first", [True, False])
def test_client_works_next_to_user_module_that_shadows_package(
    node, tmp_path: Path, files, own, is_first
) -> None:
    before = f"import {own}" if is_first else ""
    (tmp_path / "ask.py").write_text(f"{before}{ASK}import {own}\nprint({own}.MINE)")
    assert run(tmp_path, files, "ask.py", home=node.home.path) == "hello\nmine\n"


def test_cli_works_in_directory_with_shadowing_modules(node: NodeProcess, tmp_path: Path) -> None:
    words = "-m", "akshi_mesh", "config", "check"
    assert "1 agent" in run(tmp_path, "sync.py identity.py", *words, home=node.home.path)


def test_shadowed_import_error_names_users_file(tmp_path: Path) -> None:
    assert "identity.py hides" in run(tmp_path, "identity.py", "-c", "import sync.engine")
