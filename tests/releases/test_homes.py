"""A release's stored data opens intact: its home, backup, bundles and each node.db format.

The current node runs with its clock set to when the release's node stopped, so no task or grant in
a fixture ever expires.
"""

import json
import lzma
import re
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from akshi_mesh.features.audit import verify_audit
from akshi_mesh.features.node.fsck import find_in_store
from akshi_mesh.program.hook_providers import home_hooks
from akshi_mesh.tables import TABLES
from identity.file_format import HOME_FORMAT
from sync.storage.database import Database
from sync.storage.migrations import DECODED_GZIP, FORMAT, SMALL_RESPONSES
from sync.support import RELEASE
from sync.tasks.running import OLD_UPLOADS_MARK
from tests.akshi_mesh.config.reading import read
from tests.releases import belongings
from tests.releases.nodes import (
    FIXTURES,
    RELEASES,
    ROOT,
    VERSIONS,
    Node,
    oldest_and_newest,
    unpack_home,
    wait_for,
)
from tests.releases.record import READS, SECRET
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = pytest.mark.slow("processes", first=True)

BACKUPS = [release for release in RELEASES if (FIXTURES / release / "backup.akshi").exists()]
BIRDS = ["database.query", "SELECT name FROM birds", "[]"]
OLD_CEILING = ["fuel=10000000000", "memory_mb=64", "scratch_mb=64"]
RENAMED = {"journals": "journal_list", "agent_caps": "agents_caps"}
# Human-readable messages may change, and so may a task that continues.
WORDS = {"why", "hint", "updated_ms", "approval", "capabilities", "budget"}


def facts_of(release):
    return json.loads((FIXTURES / release / "answers.json").read_text())


def as_before(now, then):
    """Return `now` with only the keys of `then`, and with the values of `then` for WORDS."""
    if isinstance(then, dict) and isinstance(now, dict):
        return {key: then[key] if key in WORDS else as_before(now[key], then[key]) for key in then}
    if isinstance(then, list) and isinstance(now, list) and len(now) == len(then):
        return list(map(as_before, now, then, strict=False))
    return now


def check_past(node, release):
    """Compare the node's responses with the release's recorded responses."""
    facts = facts_of(release)
    is_before_0_12 = list(VERSIONS).index(release) < list(VERSIONS).index("d35eab6d8")
    for recorded_route in facts["answers"]:
        route = RENAMED.get(recorded_route, recorded_route)
        then = facts["answers"][recorded_route]
        now = node.post(route, **READS[route])
        if route == "task_list":  # a restart may change the order, and hold a task that has begun
            begun = [*facts["unfinished"].values(), facts.get("parked")]
            then, now = (
                {task["id"]: task for task in tasks if task["id"] not in begun}
                for tasks in (then, now)
            )
        if route == "fleet_members":  # a registrar renews its own membership when it starts
            then = [
                {key: member[key] for key in ("did", "name", "tags", "state")} for member in then
            ]
        if route == "deploy_rights" and is_before_0_12:  # the migration writes out the ceiling
            then = [rule | {"limits": OLD_CEILING} for rule in then]
        assert as_before(now, then) == then, route
    assert node.texts("clerk") == ["of alice's clerk", "of bob's clerk"]
    # The node can only remove the secret from an answer if it has decrypted it.
    for text, shown in ((SECRET, "[redacted]"), ("no-secret", "no-secret")):
        assert shown in node.api.post("/v1/task_send", json={"target": text, "text": ""}).text


def check_agents(node, facts):
    assert json.loads(node.calls("self/clerk", BIRDS)[0])["rows"] == [["kite"]]
    if "buyer" in facts["unfinished"]:
        assert node.ask("self/buyer", "nothing") == "bought 0"


def check_package_and_parked_task(node, facts):
    """Check what only the homes of releases since 0.2.0 have."""
    if "parked" not in facts:
        return
    guest = node.post("agents_show", agent="guest")
    assert (guest["version"], guest["capabilities"]) == ("2", ["database"])
    assert node.calls("self/guest", ["task.now"])
    node.command("agents", "rollback", "guest")
    guest = node.post("agents_show", agent="guest")
    assert (guest["version"], guest["capabilities"]) == ("1", ["database"])
    assert node.command("task", "reply", facts["parked"], "Oslo") == "rain in Oslo"


def waiting_request(node, task_id, release):
    """Return the request to pay the grocer that `release` left, or the one that replaces it."""
    ended_ms = facts_of(release)["ended_ms"]
    if release == "c7dbeb3":  # its request has the guest's raw JSON, so the task asks again at once
        wait_for(lambda: node.question(task_id, "grocer")["asked_ms"] > ended_ms)
    else:
        assert node.question(task_id, "grocer")["asked_ms"] < ended_ms
    return node.question(task_id, "grocer")


@pytest.mark.parametrize("release", RELEASES)
def test_old_home_opens_intact_and_its_tasks_continue(release, tmp_path):
    facts = facts_of(release)
    node = Node(tmp_path / "home", since_ms=facts["ended_ms"])
    unpack_home(release, node.home)
    belongings.write_folders(tmp_path)
    with node.running():
        assert (node.home / "format").read_text() == f"{HOME_FORMAT}\n"
        check_past(node, release)
        for task_id in facts["unfinished"].values():
            question = waiting_request(node, task_id, release)
            node.approve(question)
            assert '"code"' not in node.answer_without_new_request(question)
        ledger = {row["account"]: row["micros"] for row in node.post("spend_show")["ledger"]}
        assert ledger["baker"] == ledger["grocer"] == 300_000 * len(facts["unfinished"])
        assert node.texts("clerk").count("once") == 1
        check_agents(node, facts)
        check_package_and_parked_task(node, facts)
        assert node.post("fsck")["ok"]
        assert node.post("journal_verify")["ok"]
    node.command("audit", "verify")


WITH_BELONGINGS = [release for release in RELEASES if "belongings" in facts_of(release)]


@needs_jail
@pytest.mark.parametrize(
    "release", oldest_and_newest(WITH_BELONGINGS, others=pytest.mark.job("night"))
)
def test_old_labels_paired_browser_denial_and_workspace_still_apply(release, tmp_path):
    facts = facts_of(release)
    then, node = facts["belongings"], Node(tmp_path / "home", since_ms=facts["ended_ms"])
    unpack_home(release, node.home)
    belongings.write_folders(tmp_path)
    for file in node.home.glob("workspaces/*/*/facts.json"):  # the recorder had another folder
        file.write_text(re.sub(r"/tmp/akshi-\w+", str(tmp_path), file.read_text()))
    with belongings.behind_proxy(node), node.running():
        check_labels_and_browser(node, then)
        label = node.post("agents_task_label", task_id=then["labelled_task"])
        assert as_before(label, then["task_label"]) == then["task_label"]

        assert belongings.browse(node, "/approvals", then["cookie"]).status_code == 200
        assert "only for chat" in belongings.browse(node, "/peers", then["cookie"]).text
        assert belongings.browse(node, "/approvals", then["cookie"] + "x").status_code == 403

        package = min((node.home / "packages/.received").iterdir())
        upload = node.post("agents_upload", data=package.read_bytes().hex())
        assert node.post("agents_preview", upload=upload)["denied"]["rights"] == ["journal"]

        assert as_before(node.post("workspace_list"), [then["workspace"]]) == [then["workspace"]]
        task = belongings.shell(node, "cat rent.txt ~/bird; git status --short")
        assert task["text"].split() == ["980", "kite", "M", "rent.txt"]


def check_labels_and_browser(node, then):
    for now, before in (
        (node.post("agents_labels", agent="careful"), then["labels"]),
        (node.post("dashboard_list"), then["browsers"]),
    ):
        assert as_before(now, before) == before
    reading = node.send("self/careful", '[["database.query", "SELECT * FROM rents", "[]"]]')
    assert "940" in node.answer(reading)
    assert "shop" in str(node.post("agents_task_label", task_id=reading))


@pytest.mark.parametrize(
    "release", oldest_and_newest(BACKUPS, others=pytest.mark.job("releases_extended"))
)
def test_backup_from_release_is_restored(release, tmp_path):
    facts = facts_of(release)
    node = Node(tmp_path / "home", since_ms=facts["ended_ms"] + 60_000)
    belongings.write_folders(tmp_path)
    node.with_passphrase("restore", FIXTURES / release / "backup.akshi", "--keep-access")
    with node.running():
        check_past(node, release)
        check_agents(node, facts)
        assert node.post("status")["tasks_held"] == len(facts["unfinished"]) + ("parked" in facts)


@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.parametrize("name", ["bundle.tar.gz", "task.tar.gz"])
def test_old_bundle_verifies_unless_its_verifier_or_readme_is_modified(release, name):
    """If this fails for a new release, add its verifier to RELEASED in verify_audit.py."""
    files, did = (
        verify_audit.read(FIXTURES / release / name),
        facts_of(release)["answers"]["whoami"],
    )
    assert "records verified" in verify_audit.verify(files, did, program="")
    for changed in ("README.txt", "verify_audit.py"):
        with pytest.raises(verify_audit.Wrong):
            verify_audit.verify(files | {changed: files[changed] + b"#"}, did, program="")


def test_standalone_verifier_accepts_first_release_bundle(tmp_path):
    program = shutil.copy(verify_audit.__file__, tmp_path)
    subprocess.run([sys.executable, "-I", program, FIXTURES / "c7dbeb3/bundle.tar.gz"], check=True)


@pytest.mark.parametrize("release", RELEASES)
def test_example_settings_of_a_release_still_load(release):
    text = (FIXTURES / release / "reference.toml").read_text()
    assert len(read(text).agents) == text.count("[[agents]]") > 0


def test_each_release_of_the_changelog_has_fixtures():
    headings = [
        line for line in (ROOT / "CHANGELOG.md").read_text().splitlines() if line[:3] == "## "
    ]
    earlier = [heading for heading in headings if not heading.startswith(f"## {RELEASE} ")]
    assert sorted(heading.split()[-1].rstrip(")") for heading in earlier) == RELEASES


def tables_of(path):
    """Return the rows of each table, as mappings from columns."""
    with closing(sqlite3.connect(path)) as database:
        database.row_factory = sqlite3.Row
        sql = "SELECT name FROM sqlite_schema WHERE type = 'table' AND sql NOT LIKE '%VIRTUAL%'"
        names = [name for (name,) in database.execute(sql)]
        return {
            name: [dict(row) for row in database.execute(f"SELECT * FROM '{name}'")]
            for name in names
        }


def shape_of(database):
    return set(
        database.rows(
            "SELECT t.name, c.name FROM sqlite_schema t LEFT JOIN pragma_table_info(t.name) c"
        )
    )


# The search index, which is rebuilt from the entries, and lists that a migration rewrites.
DERIVED = ("journal_text", "journal_ids", "journal_vectors", "journal_models", "journal_embedded")
REWRITTEN = (*DERIVED, "store_tables", "sqlite_")


@pytest.mark.parametrize("path", sorted(FIXTURES.glob("formats/*")), ids=lambda path: path.name)
def test_a_database_of_each_format_keeps_every_row(path, tmp_path):
    file = tmp_path / "node.db"
    file.write_bytes(lzma.decompress(path.read_bytes()))
    before = tables_of(file)
    assert before["task_calls"]
    with (
        closing(Database.open(str(file), schemas=TABLES)) as database,
        closing(Database.open(str(tmp_path / "new.db"), schemas=TABLES)) as new,
    ):
        assert database.value("PRAGMA user_version") == FORMAT
        assert shape_of(new) - shape_of(database) == set()
        arrivals = database.value("SELECT sum(stop - start) FROM journal_arrivals")
        assert arrivals == len(before["journal_entries"])
        assert [
            finding
            for finding in find_in_store(home_hooks(), database, network="akshi")
            if not finding["ok"]
        ] == []
    after = tables_of(file)
    for row in before["task_calls"] if path.name.startswith("0.") else ():
        row["request_hash"] = b"1" + row["request_hash"]
    if int(path.name.partition(".")[0]) < 12:
        mark = {"number": OLD_UPLOADS_MARK, "request_hash": b"", "answer": b""}
        started = {row["task_id"] for row in before["task_calls"]}
        before["task_calls"] += [{"task_id": task_id, **mark} for task_id in started]
    if int(path.name.partition(".")[0]) < 16:  # each stored log is now charged to its node's quota
        node_of = {row["author"]: row["node"] for row in before["journal_attestations"]}
        owners = [node_of.get(log["author"], log["author"]) for log in before["journal_logs"]]
        for row in before.get("journal_received", ()):
            row["bytes"] += 1_024 * owners.count(row["sponsor"])
    marks = (SMALL_RESPONSES, DECODED_GZIP)
    after["kept_defaults"] = [
        row
        for row in after["kept_defaults"]
        if row["kind"] not in marks or row in before.get("kept_defaults", ())
    ]
    for table, rows in before.items():
        if not table.startswith(REWRITTEN):
            kept = [{key: row[key] for key in row if key != "indexed"} for row in rows]
            found = [{key: row[key] for key in kept[0]} for row in after[table]] if kept else []
            assert sorted(found, key=repr) == sorted(kept, key=repr), table
