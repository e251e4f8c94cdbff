"""An agent's private journal is not published because a shared journal has the agent's name."""

import pytest

from akshi_mesh.program.main import main
from identity.keys import Did

pytestmark = pytest.mark.slow


@pytest.fixture
def run(tmp_path, capsys):
    """Run a command on a stopped node that trusts `bob`."""

    def run(*words):
        code = main(["--home", str(tmp_path / "home"), *words])
        return code, " ".join("".join(capsys.readouterr()).split())

    run("init")
    (tmp_path / "notes.py").write_text("def answer(task):\n    return 'hi'\n")
    return run


def share_notes(run):
    bob = Did(bytes.fromhex("d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a"))
    code, output = run("trust", "add", str(bob), "--name", "bob", "--allow", "journal:notes")
    assert code == 0, output


def test_name_of_a_shared_journal_needs_inherit(run, tmp_path):
    share_notes(run)
    add = ("agents", "add", str(tmp_path / "notes.py"), "--cap", "journal")
    code, output = run(*add)
    assert code
    assert "the journal notes is shared with bob" in output
    assert run(*add, "--name", "diary")[0] == 0
    assert run("agents", "remove", "diary", "--yes")[0] == 0
    assert run(*add, "--inherit")[0] == 0


def test_journal_is_not_allowed_later_if_it_is_shared(run, tmp_path):
    assert run("agents", "add", str(tmp_path / "notes.py"))[0] == 0
    share_notes(run)
    code, output = run("agents", "allow", "notes", "journal")
    assert code
    assert "the journal notes is shared with bob" in output
    assert run("agents", "allow", "notes", "journal:notes")[0] == 0
