"""The upgrade of agents that had a model and no labels."""

import json

import pytest

from akshi_mesh.upgrade import labels
from sync.storage.migrations import mark_unlabeled_home
from tests.akshi_mesh.upgrade.old_home import ECHO, OldHome

THINKER = ECHO + "capabilities = { inference = true, journal = true }\n"
STOCK = 'tier = 2\npostgres = [{ name = "stock", url = "postgresql://echo@127.0.0.1:9/stock" }]\n'
RECORDED = "SELECT agent FROM agent_records WHERE kind = 'unlabeled'"


def home_of_0_12(folder, text, *, is_deployed=False):
    old = OldHome(folder, text, is_old=False)
    with old.database() as database, database.transaction():
        mark_unlabeled_home(database)
    if is_deployed:
        old.insert("agent_records", "echo", "deployer", json.dumps(["did:key:ann", "echo.py"]))
    return old


def test_agent_is_named_once_and_a_file_without_rules_stays_as_it_is(tmp_path, capsys):
    old = home_of_0_12(tmp_path, THINKER)
    assert old.start().agent("echo").labels is not None
    assert "agent echo: now has labels" in capsys.readouterr().err
    old.start()
    assert (capsys.readouterr().err, old.file.read_text()) == ("", THINKER)


@pytest.mark.parametrize(
    "text",
    [
        ECHO,
        THINKER + "labels = false\n",
        THINKER + "[agents.labels]\n",
        '[[agents]]\nname = "a"\nbuiltin = "assistant"\ncapabilities.inference = true\n',
        '[[agents]]\nname = "a"\nurl = "https://a.example/"\ncapabilities.inference = true\n',
    ],
)
def test_other_agents_are_left_alone(tmp_path, capsys, text):
    old = home_of_0_12(tmp_path, text)
    old.start()
    assert (capsys.readouterr().err, old.file.read_text(), old.rows(RECORDED)) == ("", text, [])


@pytest.mark.parametrize("is_read_only", [False, True])
def test_agent_can_still_use_its_database(tmp_path, is_read_only):
    old = home_of_0_12(tmp_path, THINKER + STOCK)
    old.file.chmod(0o400 if is_read_only else 0o600)
    assert old.start().agent("echo").labels.allow == ("use postgres:stock",)
    written = None if is_read_only else {"allow": ["use postgres:stock"]}
    assert old.written("echo").get("labels") == written


@pytest.mark.parametrize(("more", "has_labels"), [("", False), ('journals.allowed = ["a"]', True)])
def test_deployed_agent_gets_labels_only_with_a_private_source(tmp_path, more, has_labels):
    old = home_of_0_12(tmp_path, THINKER + more, is_deployed=True)
    spec = old.start().agent("echo")
    assert (spec.deployed, spec.labels is not None) == (True, has_labels)
    assert bool(old.rows(RECORDED)) == has_labels


def test_reader_of_its_journal_that_lacks_labels_is_named(tmp_path, capsys):
    reader = '[[agents]]\nname = "reader"\njournals.allowed = ["echo"]\n'
    home_of_0_12(tmp_path, THINKER + reader).start()
    assert "agents labels reader --on" in capsys.readouterr().err


def test_interrupted_upgrade_continues_at_the_next_start(tmp_path, monkeypatch):
    old = home_of_0_12(tmp_path, THINKER, is_deployed=True)

    def crash(*_, **__):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):  # noqa: PT012
        patch.setattr(labels, "save", crash)
        old.start()
    assert old.start().agent("echo").labels is None


def test_start_with_another_file_upgrades_the_homes_own_too(tmp_path):
    old = home_of_0_12(tmp_path, THINKER, is_deployed=True)
    (other := tmp_path / "other.toml").write_text("")
    old.start(other)
    assert old.written("echo")["deployed"]
