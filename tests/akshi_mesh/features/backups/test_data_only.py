"""`restore --data-only` adds a stolen device's facts, reminders and notes to another node."""

import contextlib
import io
import json
import shutil
import sys
import time
from contextlib import ExitStack, closing
from types import SimpleNamespace
from unittest.mock import Mock, patch

import click
import pytest

from akshi_mesh.assistant.memory.port import SENDER_FACTS_MAX
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.backups.data_only import add_data
from akshi_mesh.commands.backups.inspecting import OpenedBackup
from akshi_mesh.errors import Refused
from akshi_mesh.features.backups.contents import BackupContents, SavedFolder
from akshi_mesh.features.memory import operations as memory
from akshi_mesh.features.schedule import operations as schedules
from akshi_mesh.features.schedule.rows import select
from akshi_mesh.process.home import Home
from akshi_mesh.program import wiring
from identity.keys import Did
from sandbox.rules.labels import Label
from sync.storage.database import Database
from tests.akshi_mesh.features.devices.removal import remove
from tests.akshi_mesh.features.devices.world import add_device, wait_trusting
from tests.obedient_model import call, obedient_model
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


def add_assistant(node, notes):
    notes.mkdir(parents=True)
    node.must("agents", "add", "assistant")
    node.must("memory", "on", "assistant", "--shared")
    node.must("agents", "allow", "assistant", f"filesystem:{notes}", "--write")


def fill(stolen, other, heir):
    """Store facts and schedules on `stolen`, from each of the three devices."""
    for node, name in ((stolen, "self"), (other, "stolen"), (heir, "stolen")):
        text = call("remember", fact=f"fact of {node.name}")
        text += call("set_reminder", text=f"reminder of {node.name}", when="in 2h")
        node.must("task", "send", f"{name}/assistant", text, "--timeout", "2m")
    stolen.must("task", "send", "self/assistant", call("remember", fact="secret \x1b[2J"))
    stolen.must("memory", "mark", "4", "private")
    add = ("schedule", "add", "assistant")
    weekly = ("--cron", "0 7 * * mon", "--timezone", "Asia/Tokyo")
    stolen.must(*add, "weekly", "--remind", "--name", "weekly", *weekly)
    stolen.must(*add, "overdue", "--remind", "--at", "in 3h", "--conversation", "phone")
    stolen.must(*add, "late job", "--at", "in 3h", "--name", "late")
    stolen.must(*add, "standing job", "--at", "in 3h", "--name", "standing")
    stolen.must(*add, "configured job", "--every", "1d")


def edit(copy, *statements):
    with closing(Database.open(str(copy.database_path), schemas=())) as database:
        for statement in statements:
            database.execute(statement)


def make_copy(stolen, path, folder):
    copy = Home(path)
    notes = path / folder.stored
    (notes / "trips").mkdir(parents=True)
    for name in ("list.md", "same.md", "trips/rome.md", "out/a.md", ".a.md", "AGENTS.md", "a.sh"):
        (notes / name).parent.mkdir(exist_ok=True)
        (notes / name).write_text("copied")
    (notes / "link.md").symlink_to(stolen.home / "runtime.toml")
    shutil.copy(stolen.home / "runtime.toml", path)
    with closing(Database.read_only(str(stolen.home / "node.db"))) as database:
        database.back_up(copy.database_path)
    past_ms = round(time.time() - 3_600) * 1_000
    edit(
        copy,
        f"UPDATE stored_schedules SET due_ms = {past_ms} WHERE text IN ('overdue', 'late job')",
        "UPDATE stored_schedules SET rule = 'every 1h' WHERE name = 'standing'",
        """UPDATE stored_schedules SET label = '[["the web"], []]' WHERE name = 'weekly'""",
    )
    return copy


def restore(mesh, *, copy=None, yes=True, as_json=True, stdin=None):
    out, err = io.StringIO(), io.StringIO()
    session = Session(Home(mesh.heir.home), None, as_json, wiring=wiring)
    contents = BackupContents("/old", 0, folders=() if copy else (mesh.folder,))
    backup = OpenedBackup(copy or mesh.copy, contents, Did.parse(mesh.stolen.did), "stolen")
    refusal = None
    with (
        contextlib.redirect_stdout(out),
        contextlib.redirect_stderr(err),
        patch.object(sys, "stdin", stdin or io.StringIO()),
    ):
        try:
            add_data(session, backup, yes=yes)
        except (Refused, click.Abort) as refused:
            refusal = refused
    counts = json.loads(out.getvalue()) if as_json and not refusal else None
    return SimpleNamespace(text=out.getvalue() + err.getvalue(), counts=counts, refusal=refusal)


def facts_of(node):
    return {fact.text: fact for fact in node.process.client.call(memory.list_)}


def schedules_of(node):
    with closing(Database.read_only(str(node.home / "node.db"))) as database:
        return {schedule.text: schedule for schedule in select(database, "true")}


@pytest.fixture(scope="module")
def mesh():
    with ExitStack() as stack:
        model = stack.enter_context(obedient_model())
        directory = stack.enter_context(world.directory())
        heir, stolen = (world.node(directory, name, model.route) for name in ("heir", "stolen"))
        other = world.node(directory, "other")
        add_assistant(stolen, directory / "old" / "notes")
        stack.enter_context(world.running(heir, stolen, other))
        code = add_device(heir, stolen)
        add_device(heir, other)
        wait_trusting(stolen, heir, other)
        wait_trusting(other, heir, stolen)
        fill(stolen, other, heir)
        folder = SavedFolder.of(str(directory / "old" / "notes"))
        copy = make_copy(stolen, directory / "copy", folder)
        assert remove(heir, code, "stolen", "other", "--yes").code == 0
        notes = directory / "new" / "notes"
        mesh = SimpleNamespace(
            heir=heir, stolen=stolen, model=model, copy=copy, folder=folder, notes=notes
        )
        mesh.without_assistant = restore(mesh)
        add_assistant(heir, notes)
        (notes / "list.md").write_text("mine")
        (notes / "same.md").write_text("copied")
        (notes / "out").symlink_to(directory / "old")
        mesh.unconfirmed = restore(mesh, yes=False, as_json=False)
        with patch("click.termui.visible_prompt_func", return_value="n"):
            mesh.declined = restore(mesh, yes=False, stdin=Mock(isatty=lambda: True))
        mesh.before = (facts_of(heir), schedules_of(heir), len(list(notes.iterdir())))
        mesh.first = restore(mesh)
        heir.wait_event("schedule.reminded")
        mesh.second = restore(mesh)
        mesh.facts = facts_of(heir)
        mesh.schedules = schedules_of(heir)
        yield mesh


def test_node_without_an_assistant_is_told_how_to_add_one(mesh):
    assert mesh.without_assistant.counts["left_out"] == 19
    assert "agents add assistant --name assistant" in mesh.without_assistant.text
    assert "filesystem:~/notes' --write" in mesh.without_assistant.text


def test_nothing_is_added_until_the_owner_has_seen_it_and_agreed(mesh):
    assert isinstance(mesh.unconfirmed.refusal, Refused)
    assert isinstance(mesh.declined.refusal, click.Abort)
    assert mesh.before == ({}, {}, 3)
    for shown in ("fact of stolen", "secret \\x1b[2J", "standing job", "trips/rome.md"):
        assert shown in mesh.unconfirmed.text
    assert "\x1b" not in mesh.unconfirmed.text


def test_second_run_adds_nothing(mesh):
    added = {"facts": 3, "reminders": 4, "jobs": 2, "notes": 2}
    assert mesh.first.counts == added | {"present": 1, "left_out": 7}
    assert mesh.second.counts == dict.fromkeys(added, 0) | {"present": 12, "left_out": 7}


def test_next_prompt_recalls_the_ordinary_facts_except_another_lost_devices(mesh):
    mesh.heir.must("task", "send", "self/assistant", "Hello", "--timeout", "2m")
    prompt = str(mesh.model.requests[-1]["messages"])
    assert "fact of stolen" in prompt
    assert "fact of heir" in prompt
    assert "secret" not in prompt
    assert mesh.facts["secret \x1b[2J"].is_private
    assert "fact of other" not in mesh.facts
    assert "reminder of other" not in mesh.schedules


def test_reminder_keeps_its_time_zone_repetition_and_label(mesh):
    old = schedules_of(mesh.stolen)["weekly"]
    new = mesh.schedules["weekly"]
    assert (new.due_ms, new.rule, new.timezone) == (old.due_ms, old.rule, "Asia/Tokyo")
    assert new.label == Label.from_outside("the web")
    assert Did(new.creator) == Did(new.conversation.device) == Did.parse(mesh.heir.did)


def test_overdue_reminder_arrives_once(mesh):
    with closing(Database.read_only(str(mesh.heir.home / "node.db"))) as database:
        assert database.value("SELECT count(*) FROM posts WHERE reason = 'reminder'") == 1
    assert "scheduled" in mesh.heir.must("task", "conversations").out


def test_job_runs_only_once_the_owner_approves_it(mesh):
    heir = mesh.heir
    move = call("move_reminder", word="late", when="in 1m")
    heir.must("task", "send", "self/assistant", move, "--timeout", "2m")
    assert "has to approve it first" in str(mesh.model.requests[-1]["messages"])
    assert not heir.events("schedule.started")
    heir.must("schedule", "approve", "assistant/late")
    heir.wait_event("schedule.started")
    heir.must("schedule", "run", "assistant/standing")
    assert schedules_of(heir)["standing job"].held
    assert heir.process.client.call(schedules.approve, "standing").next_ms > time.time() * 1_000
    assert heir.type("schedule", "approve", "weekly").code != 0


def test_notes_replace_nothing_and_stay_in_their_folder(mesh):
    found = {str(path.relative_to(mesh.notes)) for path in mesh.notes.rglob("*") if path.is_file()}
    (beside,) = found - {"list.md", "same.md", "trips/rome.md"}
    assert (mesh.notes / beside).read_text() == "copied"
    assert (mesh.notes / "list.md").read_text() == "mine"
    assert "beside list.md" in mesh.first.text
    assert not (mesh.notes / "out" / "a.md").exists()


@pytest.mark.parametrize("key", ["trusted", "public"])
def test_notes_stay_out_of_a_folder_that_would_remove_their_label(mesh, key):
    config = mesh.heir.home / "runtime.toml"
    before = config.read_text()
    reader = '[[agents]]\nname = "reader"\nbuiltin = "assistant"\n'
    reader += "[agents.capabilities]\nfilesystem = true\ninference = true\n"
    reader += f'[agents.filesystem]\nallowed = ["{mesh.notes.parent}"]\n'
    config.write_text(f'{before}\n{reader}[agents.labels]\n{key} = ["files:/new"]\n')
    try:
        assert "7 notes left out: reader lists files:/new" in restore(mesh, yes=False).text
    finally:
        config.write_text(before)


def test_full_memory_names_the_facts_that_were_left_out(mesh, tmp_path):
    copy = Home(tmp_path)
    shutil.copy(mesh.copy.database_path, tmp_path)
    edit(
        copy,
        "DELETE FROM stored_schedules",
        f"""WITH RECURSIVE n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < {SENDER_FACTS_MAX})
        INSERT INTO memory_facts SELECT NULL, 'assistant', '{mesh.stolen.did}', i, 0, 1, '[]'
        FROM n""",
    )
    done = restore(mesh, copy=copy)
    assert done.counts["facts"] == SENDER_FACTS_MAX - 1
    assert f"no room for the fact: {SENDER_FACTS_MAX}" in done.text


def test_command_adds_a_backup_file_to_an_assistant_with_another_name(mesh, monkeypatch):
    for prompt in ("ask_new", "ask_backup"):
        monkeypatch.setattr(f"akshi_mesh.commands.backups.manual.{prompt}", lambda: "secret")
    with world.directory() as directory:
        file = str(directory / "backup")
        (mesh.notes.parents[1] / "old" / "notes" / "plan.md").write_text("plan")
        mesh.stolen.must("backup", file)
        new = world.node(directory, "new", mesh.model.route)
        new.must("agents", "add", "assistant", "--name", "ada")
        new.must("memory", "off", "ada")
        (directory / "vault").mkdir()
        new.must("agents", "allow", "ada", f"filesystem:{directory / 'vault'}", "--write")
        command = ("restore", file, "--data-only", "--yes", "--json")
        assert "no node is running" in new.type(*command).err
        with world.running(new):
            assert "akshi-node memory on ada" in new.must(*command).err
            new.must("memory", "on", "ada")
            (counts,) = new.must(*command).objects
            assert counts["facts"] == len(facts_of(new)) == 2
        assert (directory / "vault" / "plan.md").read_text() == "plan"


def test_repeated_restore_leaves_out_what_was_deleted_since(mesh, tmp_path):
    copy = Home(tmp_path)
    shutil.copy(mesh.copy.database_path, tmp_path)
    edit(
        copy,
        "DELETE FROM memory_facts",
        "UPDATE stored_schedules SET text = 'deleted ' || text, due_ms = 9e12 + due_ms % 1000",
    )
    assert restore(mesh, copy=copy).counts["reminders"]
    for text, schedule in schedules_of(mesh.heir).items():
        if text.startswith("deleted "):
            mesh.heir.must("schedule", "remove", f"{schedule.agent}/{schedule.name}")
    again = restore(mesh, copy=copy)
    assert (again.counts["reminders"], again.counts["jobs"]) == (0, 0)
    assert "restored-items" in again.text
