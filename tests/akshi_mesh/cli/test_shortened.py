"""A shortened list says so on stderr, and its hints lead to every remaining item."""

import shlex
from contextlib import closing

import pytest

from akshi_mesh.features.journal import operations as journal
from akshi_mesh.tables import TABLES
from identity.keys import SigningKey
from sync.journal.entry import LogName
from sync.journal.store import JournalStore
from sync.storage.database import Database
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


@pytest.fixture(scope="module")
def node():
    with world.directory() as path:
        ann = world.node(path, "ann", world.agent("echo", "echo"))
        with world.running(ann):
            ann.process.client.call(journal.append_batch, "log", [f"a {n}" for n in range(6)])
            for number in range(5):
                ann.must("task", "send", "self/echo", "hi", "--conversation", f"c{number}")
            yield ann


def pages(node, command: str) -> list[list[dict]]:
    """Run `command`, and then each command that the previous one suggests."""
    said = node.must(*shlex.split(command))
    hint = said.err.partition("hint: akshi-node ")[2]
    assert bool(hint) == ("there are more" in said.err)
    return [said.objects, *(pages(node, hint) if hint else [])]


@pytest.mark.parametrize(
    "command",
    [
        "journal read log",
        "task list --state completed",
        "task conversations",
        "audit tail --before 4",
    ],
)
def test_hints_lead_to_each_item_once(node, command: str) -> None:
    (whole,) = pages(node, f"{command} --json --limit 100")
    parts = pages(node, f"{command} --json --limit 2")
    assert len(parts) == (len(whole) + 1) // 2 > 1
    assert sorted(str(row) for part in parts for row in part) == sorted(map(str, whole))


@pytest.mark.parametrize("command", ["search log 'a b' -n", "read log --last"])
def test_hint_leads_to_the_whole_list(node, command: str) -> None:
    assert list(map(len, pages(node, f"--json journal {command} 2"))) == [2, 6]
    assert list(map(len, pages(node, f"--json journal {command} 6"))) == [6]


@pytest.mark.parametrize("command", ["task list", "task conversations", "spend payments"])
def test_invalid_cursor_is_a_usage_error(node, command: str) -> None:
    assert node.type(*command.split(), "--before", "yesterday").code == 2


def test_schedule_list_leads_to_all_schedules(node) -> None:
    for text in ("one", "two"):
        node.must("schedule", "add", "echo", text, "--every", "1d")
    assert list(map(len, pages(node, "schedule list --json --limit 1"))) == [1, 2]


def test_logs_names_the_file_with_the_earlier_lines(node) -> None:
    path = node.process.home.log_path
    path.write_text("line\n" * 201)
    said = node.must("logs")
    assert said.out == "line\n" * 200
    assert f"cat {path}" in said.err


def test_writers_of_a_stopped_node_are_paged(tmp_path) -> None:
    bob = world.node(tmp_path, "bob")
    database = Database.open(str(bob.process.home.database_path), schemas=TABLES)
    with closing(database), database.transaction():
        for number in range(101):
            author = SigningKey.from_seed(number.to_bytes(32)).public_key
            JournalStore(database, network="akshi").create(
                LogName("log", author, bytes(16)), None, None
            )
    assert list(map(len, pages(bob, "journal writers log --json"))) == [100, 1]
