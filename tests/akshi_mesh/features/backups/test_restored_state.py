"""A restore does not bring back what the owner may have withdrawn, or repeat what has run."""

import shutil
from contextlib import closing

import pytest

from akshi_mesh.client import connect
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.agents.labels.store import LabelStore
from akshi_mesh.features.client import operations
from akshi_mesh.process.home import Home
from akshi_mesh.process.machine_clock import wall_ms
from sync.storage.database import Database
from sync.tasks.running import RunningTasks
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

CONFIG = """
[[agents]]
name = "clerk"
source = "clerk.py"
labels = { public = ["mcp:wiki"], trusted = ["mcp:wiki"] }
mcp_servers = [
    { name = "wiki", argv = ["true"], tools = ["*"] },
    { name = "search", url = "http://127.0.0.1:1/mcp", tools = ["*"], world = "web" },
]
"""


def restored_database(tmp_path, run):
    assert run("old", "backup", str(tmp_path / "file")) == 0
    assert run("new", "restore", str(tmp_path / "file")) == 0
    return closing(Database.open(str(Home(tmp_path / "new").database_path), schemas=()))


def test_data_of_an_mcp_server_counts_as_private(tmp_path, run):
    assert run("old", "init") == 0
    (tmp_path / "old/clerk.py").write_text("def answer(task):\n    return task.text\n")
    (tmp_path / "old/runtime.toml").write_text(CONFIG)
    Database.open(str(tmp_path / "old/node.db"), schemas=()).close()
    with restored_database(tmp_path, run) as database:
        labels = LabelStore(database).of_stores("clerk")
    assert list(labels) == ["mcp:wiki"]
    assert labels["mcp:wiki"].private
    assert labels["mcp:wiki"].outside


def test_tasks_that_were_sent_before_a_restore_are_paused(tmp_path, run):
    assert run("old", "init") == 0
    Database.open(str(tmp_path / "old/node.db"), schemas=()).close()
    before_ms = wall_ms()
    with restored_database(tmp_path, run) as database, database.transaction():
        assert RunningTasks(database).hold_if_lost(bytes(16), before_ms)
        assert not RunningTasks(database).hold_if_lost(bytes([1] * 16), wall_ms())


@pytest.mark.parametrize("keeps_tokens", [False, True])
def test_restored_token_works_only_once_it_is_confirmed(directory, run, keeps_tokens):
    def works(token):
        try:
            with connect(url, token=token) as client:
                client.call(operations.agents)
        except OperatorError:
            return False
        return True

    old = world.node(directory, "old")
    with world.running(old):
        tokens = {}
        for name in ("app", "removed"):
            (made,) = old.must("client", "add", name, "--allow", "a2a:*", "--json").objects
            tokens[name] = made["token"]
        assert run(old.home, "backup", str(directory / "file")) == 0
        old.must("client", "remove", "removed")
    shutil.rmtree(old.home)
    assert run(old.home, "restore", str(directory / "file"), *["--keep-tokens"][:keeps_tokens]) == 0
    with world.running(old):
        (made,) = old.must("client", "add", "new", "--allow", "a2a:*", "--json").objects
        url = made["mcp_url"].removesuffix("/mcp")
        assert works(made["token"])
        assert works(tokens["app"]) == keeps_tokens
        assert ("suspended" in old.must("client", "list").out) != keeps_tokens
        old.must("client", "confirm", "app")
        assert works(tokens["app"])
        assert works(tokens["removed"]) == keeps_tokens
    stored = old.must("client", "list", "--json").objects
    suspended = [client["name"] for client in stored if client["is_suspended"]]
    assert suspended == ([] if keeps_tokens else ["removed"])
