"""When the upgrade runs, which file it changes, and how it recovers."""

import itertools
import os
import sys
from functools import partial

import pytest

from akshi_mesh.config.load import load_config
from akshi_mesh.features.agents.packages.records import (
    AgentRecords,
    AgentVersion,
    RecordUnreadable,
    VersionChange,
)
from akshi_mesh.features.node import salvage
from akshi_mesh.program.hook_providers import home_hooks
from akshi_mesh.upgrade.home import upgrade_before_command
from sync.errors import DatabaseDamaged
from tests.akshi_mesh.upgrade.old_home import ASSISTANT, ECHO, OldHome

OF_0_1 = ("agent 0.1", "echo")
PENDING = "SELECT agent FROM agent_records WHERE kind = 'upgrade'"


def test_upgrade_runs_once(tmp_path, capsys):
    old = OldHome(tmp_path, ECHO + ASSISTANT, OF_0_1)
    old.start()
    capsys.readouterr()
    old.file.write_text("# The owner takes the new defaults.\n" + ECHO + ASSISTANT)
    for config in (old.reload(), old.start()):
        assert not config.agent("echo").keeps_slots
        assert config.agent("helper").grant_tools
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("way", ["start", "reload"])
@pytest.mark.parametrize("mode", [0o600, 0o400])
def test_earlier_file_that_comes_back_unchanged_widens_nothing(tmp_path, way, mode):
    text = ECHO + ASSISTANT + ECHO.replace('"echo"', '"deployed"')
    old = OldHome(tmp_path, text, OF_0_1)
    old.insert("agent_records", "deployed", "deployer", '["did:key:z", "deployed/1"]')
    first = old.start()
    for _ in range(2):
        old.file.unlink()
        old.file.write_text(text)  # as git or a provisioning tool does
        old.file.chmod(mode)
        config = getattr(old, way)()
        assert config.agents == first.agents
        assert not config.agent("helper").grant_tools
        assert config.agent("deployed").memory_mb == 64
    assert old.copies() == [text]


def test_owner_can_delete_the_line_that_keeps_labels_off(tmp_path):
    text = '[[agents]]\nname = "papers"\nbuiltin = "documents"\n'
    old = OldHome(tmp_path, text)
    assert old.start().agent("papers").labels is None
    old.file.write_text(text)
    assert old.start().agent("papers").labels is not None


def test_agent_added_to_an_old_home_without_agents_is_new(tmp_path):
    old = OldHome(tmp_path, "", ("home 0.1", ""))
    with old.database() as database:
        upgrade_before_command(old.home, database, partial(load_config, None, home=old.home.path))
    old.file.write_text(ASSISTANT)
    assert old.start().agent("helper").grant_tools


def test_command_with_an_invalid_file_leaves_the_file_to_the_next_start(tmp_path):
    old = OldHome(tmp_path, ASSISTANT + "[", approved=["helper"])
    with old.database() as database:
        upgrade_before_command(old.home, database, partial(load_config, None, home=old.home.path))
    old.file.write_text(ASSISTANT)
    assert not old.start().agent("helper").grant_tools


def test_read_only_file_is_upgraded_in_memory_at_each_start_and_reload(tmp_path, capsys):
    old = OldHome(tmp_path, ECHO + ASSISTANT, OF_0_1)
    old.file.chmod(0o400)
    first = old.start()
    assert first.agent("echo").keeps_slots
    capsys.readouterr()
    assert old.start().agents == old.reload().agents == first.agents
    assert "limits.workers = 1" in capsys.readouterr().err
    assert any("limits.workers = 1" in str(note) for note in old.reload().notes)
    assert (old.file.read_text(), old.copies()) == (ECHO + ASSISTANT, [])

    old.file.chmod(0o600)
    old.file.write_text(ECHO + ASSISTANT + ASSISTANT.replace("helper", "later"))
    config = old.start()
    assert (config.agent("helper").grant_tools, config.agent("later").grant_tools) == (False, True)
    assert (old.written("echo")["limits"]["workers"], old.rows(PENDING)) == (1, [])


@pytest.mark.parametrize("way", ["start", "reload"])
@pytest.mark.parametrize("mode", [0o600, 0o400])
def test_defaults_key_that_comes_back_is_upgraded_again(tmp_path, way, mode):
    text = ECHO + 'defaults = "0.1"\n'
    old = OldHome(tmp_path, text)
    first = old.start()
    old.file.write_text(f"# From git.\n{text}")
    old.file.chmod(mode)
    assert getattr(old, way)().agents == first.agents
    assert old.copies() == ([text, f"# From git.\n{text}"] if mode == 0o600 else [text])


def test_file_elsewhere_is_upgraded_and_its_folder_gains_no_file(tmp_path):
    old = OldHome(tmp_path, "", OF_0_1)
    (file := tmp_path / "etc/node.toml").parent.mkdir(mode=0o700)
    file.write_text(ECHO)
    assert old.start(file).agent("echo").keeps_slots
    assert (list(file.parent.iterdir()), old.copies()) == ([file], [ECHO])


def test_file_in_the_source_of_an_agent_is_not_changed_since_that_would_void_its_approval(tmp_path):
    old = OldHome(tmp_path, "", OF_0_1)
    text = ECHO.replace("echo.py", ".")
    (file := tmp_path / "project/node.toml").parent.mkdir(mode=0o700)
    file.write_text(text)
    assert old.start(file).agent("echo").keeps_slots
    assert file.read_text() == text


@pytest.mark.parametrize("wrong", ["", ECHO, ASSISTANT])
def test_start_with_the_wrong_file_also_upgrades_the_last_one(tmp_path, wrong):
    old = OldHome(tmp_path, wrong)
    (right := tmp_path / "right.toml").write_text(ASSISTANT)
    old.start(last_file=right)
    assert not old.start(right).agent("helper").grant_tools


def test_agent_that_no_file_has_is_upgraded_when_it_appears(tmp_path):
    old = OldHome(tmp_path, "", OF_0_1, approved=["echo"])
    old.start()
    old.file.write_text(ECHO)
    assert old.start().agent("echo").keeps_slots


@pytest.mark.parametrize("text", ["", ECHO])
def test_new_agent_with_the_name_of_an_old_one_is_new(tmp_path, text):
    old = OldHome(tmp_path, text, OF_0_1, approved=["echo"])
    old.start()
    with old.database() as database:
        change = VersionChange(AgentVersion("echo.py", "cid", "", ""), None)
        AgentRecords(database, old.home).begin("echo", change)
    old.file.write_text(ECHO)
    assert not old.start().agent("echo").keeps_slots


def test_unreadable_record_file_counts_once_it_is_repaired(tmp_path, capsys):
    old = OldHome(tmp_path, "")
    (file := old.home.packages_path / "echo/denied.json").parent.mkdir(parents=True)
    file.write_text("[")
    old.start()
    assert f"{file} cannot be read" in capsys.readouterr().err
    with old.database() as database, pytest.raises(RecordUnreadable):
        AgentRecords(database, old.home).denied("echo")
    file.write_text('["journal"]')
    old.start()
    with old.database() as database:
        assert AgentRecords(database, old.home).denied("echo") == {"journal"}


@pytest.mark.parametrize("found", [35, 36])
def test_repair_that_copies_rows_marks_only_an_old_home(tmp_path, monkeypatch, found):
    def unreadable(*_):
        raise DatabaseDamaged("node.db", "its content is corrupt")

    monkeypatch.setattr(salvage, "_copy_whole", unreadable)
    old = OldHome(tmp_path, ASSISTANT, is_old=False)
    with old.database() as database, database.transaction():
        database.execute(f"PRAGMA user_version = {found}")
    salvage.salvage(home_hooks(), old.home.database_path, network="akshi", now_ms=1)
    assert old.start().agent("helper").grant_tools is (found == 36)


def is_killed_in_start(old, at_step):
    """Start in a child that dies before its step number `at_step`, and return whether it did.

    A step is a line in the code that orders the writes, or in the code that replaces a file.
    """
    if child := os.fork():
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        assert code in (0, 9)
        return code == 9
    seen = set()

    def trace(frame, event, _):
        file = frame.f_code.co_filename
        if not file.endswith(("upgrade/home.py", "upgrade/config_file.py", "identity/files.py")):
            return None
        if event == "line":
            seen.add((file, frame.f_lineno, frame.f_back.f_back.f_code.co_name))
            if len(seen) == at_step:
                os._exit(9)
        return trace

    try:
        sys.settrace(trace)
        old.start()
        os._exit(0)
    finally:
        os._exit(1)


@pytest.mark.job("extended")
@pytest.mark.slow
def test_upgrade_survives_a_kill_at_every_step(tmp_path):
    text = ECHO + ECHO.replace('"echo"', '"newer"') + 'defaults = "0.3"\n'
    text += ASSISTANT + 'edition = "0.7"\n'
    marks = (OF_0_1, ("agent 0.1", "newer"))
    whole = OldHome(tmp_path / "whole", text, *marks)
    whole.start()
    for step in itertools.count(1):
        old = OldHome(tmp_path / str(step), text, *marks)
        is_killed = is_killed_in_start(old, step)
        assert old.file.read_text() in (text, whole.file.read_text())
        old.start()
        assert (old.file.read_text(), old.copies()) == (whole.file.read_text(), [text])
        assert old.rows(PENDING) == old.rows("SELECT * FROM kept_defaults") == []
        if not is_killed:
            break
    assert step > 50
