"""`memory review`, on a stopped node."""

from contextlib import closing

import pytest

from akshi_mesh.assistant.memory.service import TABLES
from akshi_mesh.program.main import main
from identity.keys import SigningKey
from sync.storage.database import Database
from tests.akshi_mesh.features.agents.terminal import terminal
from tests.promises import world

FACTS = ("The rent is 940.", "I am vegetarian.", "I am allergic to nuts.", "I row.", "I sing.")
PRIVATE = [1, 3, 4, 5]


@pytest.fixture
def home():
    with world.directory() as directory:
        assert world.typed(directory / "home", "init").code == 0
        (table,) = [sql for sql in TABLES if "EXISTS memory_facts" in sql]
        sender = str(SigningKey(bytes(32)).did)
        database = Database.open(str(directory / "home/node.db"), schemas=[table])
        with closing(database), database.transaction():
            for number, text in enumerate(FACTS, start=1):
                sql = "INSERT INTO memory_facts VALUES (?, 'assistant', ?, ?, 0, ?, '[]')"
                database.execute(sql, (number, sender, text, number in PRIVATE))
        yield directory / "home"


def private_ids(home):
    facts = world.typed(home, "memory", "list", "--json").objects
    return [fact["id"] for fact in facts if fact["is_private"]]


@pytest.mark.parametrize(
    ("answers", "left"),
    [
        ([""], PRIVATE),
        (["3, 5"], [1, 4]),
        (["2-4"], [1, 5]),
        (["All"], []),
        (["3 9", "3 x", "5-3", "3-", "4"], [1, 3, 5]),
    ],
)
def test_review_makes_only_the_chosen_facts_ordinary(home, capsys, answers, left):
    with terminal(*answers):
        assert main(["memory", "review", "--home", str(home)]) == 0
    shown = capsys.readouterr().out
    assert [number for number, text in enumerate(FACTS, start=1) if text in shown] == PRIVATE
    assert private_ids(home) == left


def test_review_without_a_terminal_only_lists(home):
    listed = world.typed(home, "memory", "review", "--json", stdin=b"all\n")
    assert [fact["id"] for fact in listed.objects] == PRIVATE == private_ids(home)
