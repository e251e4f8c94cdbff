"""`backup FILE` as a nightly script runs it."""

import os

import pytest

from tests.akshi_mesh.features.backups.lost_machine import AGENT
from tests.releases.nodes import Node

pytestmark = pytest.mark.slow("processes")

YEAR_2300_S = 10_413_792_000


@pytest.fixture
def node(tmp_path):
    node = Node(tmp_path / "home")
    node.command("init")
    (tmp_path / "notes").mkdir()
    (node.home / "clerk.py").write_text("def answer(task): ...")
    (node.home / "runtime.toml").write_text(AGENT.format(number=1, path=tmp_path / "notes"))
    return node


def test_nightly_backups_in_a_writable_folder_keep_their_size(node, tmp_path):
    (node.home / "clerk.py").write_text(f"# {os.urandom(20_000).hex()}")
    files = [tmp_path / "notes" / name for name in ("monday.akshi", "tuesday", "wednesday.bak")]
    for file in files:
        node.with_passphrase("backup", str(file))
    assert files[-1].stat().st_size < 1.1 * files[0].stat().st_size


def test_files_dated_after_2262_are_backed_up_and_restored(node, tmp_path):
    for path in (tmp_path / "notes/plan.md", node.home / "clerk.py"):
        path.write_text("# later")
        os.utime(path, (YEAR_2300_S, YEAR_2300_S))
    node.with_passphrase("backup", str(tmp_path / "file"))
    restored = Node(tmp_path / "new")
    restored.with_passphrase("restore", str(tmp_path / "file"), "--keep-access")
    assert (restored.home / "clerk.py").read_text() == "# later"
