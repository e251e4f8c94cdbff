"""Stored schedules are part of an agent's data."""

from contextlib import closing

import pytest

from akshi_mesh.process.home import Home
from akshi_mesh.program.main import main
from akshi_mesh.tables import TABLES
from sync.storage.database import Database

pytestmark = pytest.mark.slow
ADD = """INSERT INTO stored_schedules (agent, name, kind, rule, timezone, text, conversation,
    creator, is_by_agent, is_silent) VALUES (?, 'r1', 'run', 'every 1h', '', 'Go', '', x'', 1, 0)"""


@pytest.fixture
def run(tmp_path, capsys):
    """Run a command on a stopped node where `clerk` and `other` each have a stored schedule."""
    home = Home(tmp_path / "home")

    def run(*words):
        code = main(["--home", str(home.path), *words])
        return code, " ".join("".join(capsys.readouterr()).split())

    run("init")
    for name in ("first", "second"):
        (tmp_path / f"{name}.py").write_text("def answer(task):\n    return 'hi'\n")
    assert run("agents", "add", str(tmp_path / "first.py"), "--name", "clerk")[0] == 0
    with closing(Database.open(str(home.database_path), schemas=())) as database:
        database.create(TABLES)
        with database.transaction():
            for agent in ("clerk", "other"):
                database.execute(ADD, (agent,))
    return run


def test_removed_agents_schedules_are_listed_and_need_inherit(run, tmp_path):
    assert "1 stored schedule," in run("agents", "remove", "clerk", "--yes")[1]
    add = ("agents", "add", str(tmp_path / "second.py"), "--name", "clerk")
    code, output = run(*add)
    assert code
    assert "would get its schedules" in output
    assert run(*add, "--inherit")[0] == 0


def test_purge_deletes_the_agents_schedules(run, tmp_path):
    assert "deleted: schedules" in run("agents", "remove", "clerk", "--purge", "--yes")[1]
    with closing(Database.open(str(Home(tmp_path / "home").database_path), schemas=())) as database:
        assert database.rows("SELECT agent FROM stored_schedules") == [("other",)]
