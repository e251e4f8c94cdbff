"""On one node, `journal erase` asks first, and every way of reading agrees about the result."""

import pytest

from akshi_mesh.api.errors import ControlError
from akshi_mesh.client import connect
from akshi_mesh.features.journal import operations
from akshi_mesh.features.task import operations as tasks
from tests.promises import world
from tests.promises.journal_erasing import files_with, new_secret, texts, wait_purged, write

pytestmark = pytest.mark.slow("processes")

# Each task is a Python expression. The consumer's tasks store their entries' texts.
AGENT = """
import time
from akshi import journal, task

def wait_for_go(name):
    journal.open(name).read()
    task.log("warning", "has read")
    while not journal.open(name).latest("go"):
        time.sleep(0.5)

def answer(task):
    if task.entries:
        for entry in task.entries:
            journal.open("totals").append("", str(int(entry.text)))
        return "ok"
    return repr(eval(task.text))
"""


@pytest.fixture(scope="module")
def node():
    with world.directory() as parent:
        node = world.node(parent, "ada", "[clients]\nport = 0\n")
        with world.running(node):
            (parent / "clerk.py").write_text(AGENT)
            node.must("agents", "add", str(parent / "clerk.py"), "--no-trial", "--cap", "journal")
            names = ("slow", "numbers", "totals", "dropped")
            node.must("agents", "allow", "clerk", *(f"journal:{name}" for name in names), "--write")
            yield node


def test_command_shows_the_entry_escaped_and_erases_nothing_without_consent(node):
    (entry_id,) = write(node, "asking", "one\n\x1b[2Jtwo")
    refused = node.type("journal", "erase", "asking", entry_id)
    assert refused.code == 3
    assert "to erase everywhere" in refused.err
    assert r"one\n\x1b[2Jtwo" in refused.err
    assert len(texts(node, "asking")) == 1


@pytest.mark.parametrize("options", [(), ("--everywhere",)])
def test_command_names_the_record_that_an_erasure_would_remove(node, options):
    node.must("records", "update", "orders", "17", "status=open")
    (entry,) = node.process.client.call(operations.newest, "orders")["entries"]
    refused = node.type("journal", "erase", "orders", entry["id"], *options)
    assert refused.code == 3
    assert "record '17' will be gone" in refused.err
    assert 'status: "open" -> no value' in refused.err


def test_one_bad_name_erases_nothing(node):
    entry = node.process.client.append("bad", "kept")
    other = node.process.client.append("other", f"kept {entry['id']}")
    log = entry["place"].partition(":")[0]
    for names in (
        ["hunter2"],
        ["0" * 32],
        [other["id"]],
        [other["place"]],
        [f"{log}:1"],
        [f"{log}:-1"],
        [f"{log}:{1 << 64}"],
        [":"],
        [entry["id"]] * 256,
        ["--from", "self"],
    ):
        refused = node.type("journal", "erase", "bad", entry["id"], *names, "--yes")
        assert refused.code in (2, 3), refused
        assert "hunter2" not in refused.err
    assert node.type("journal", "erase", "bad", "--yes").code == 2
    assert len(texts(node, "bad") + texts(node, "other")) == 2


def test_reads_searches_the_feed_and_latest_omit_the_entry_and_its_tag(node):
    secret = new_secret()
    write(node, "levels", "2.3", tag="north")
    ids = write(node, "levels", secret, tag="north") + write(node, "levels", "x", tag=secret)
    node.wait_indexed("levels")
    assert texts(node, "levels", latest=True) == [secret, "x"]
    node.must("journal", "erase", "levels", ids[0].upper(), *ids, "--yes")
    for words in (
        ["read", "levels"],
        ["read", "levels", "--latest"],
        ["read", "levels", "--last", "5"],
        ["follow", "levels", "--no-wait"],
        ["search", "levels", f"north {secret}"],
        ["search", "levels", f"north {secret}", "--mode", "vector"],
    ):
        shown = node.must("journal", *words, "--json")
        assert [entry["text"] for entry in shown.objects] == ["2.3"], words
        assert "2 entries were erased" in shown.err or "2 erased entries" in shown.err, words
    assert node.must("journal", "writers", "levels", "--json").objects[0]["entries"] == 1
    assert "erasures" not in node.must("journal", "list").out
    wait_purged(node, secret, ids[0])


async def test_async_client_erases_an_entry_of_an_agent_everywhere(node):
    node.must("task", "send", "self/clerk", "journal.append('', 'by the agent')")
    world.wait_until(lambda: texts(node, "clerk"), "entry")
    (entry,) = node.process.client.read("clerk")
    async with connect(home=node.home) as client:
        (erased,) = (await client.erase("clerk", entry["id"])).entries
    assert erased == operations.ErasedEntry(entry["place"], None, everywhere=True, is_erased=True)


def test_agent_and_api_client_cannot_erase(node):
    entry = node.process.client.append("guarded", "kept")
    forged = f"journal.open('slow/erasures').append('', {entry['place']!r})"
    assert node.type("task", "send", "self/clerk", forged).code != 0
    assert node.type("agents", "allow", "clerk", "journal:guarded/erasures", "--write").code != 0
    assert node.type("journal", "append", "guarded/erasures", entry["place"]).code != 0
    (app,) = node.must("client", "add", "app", "--allow", "journal:guarded", "--json").objects
    with connect(app["mcp_url"].removesuffix("/mcp"), token=app["token"]) as client:
        with pytest.raises(ControlError):
            client.erase("guarded", entry["id"])
        assert [entry["text"] for entry in client.read("guarded")] == ["kept"]


def test_task_that_runs_during_the_erasure_leaves_no_copy_when_it_ends(node):
    secret = new_secret()
    (entry_id,) = write(node, "slow", secret)
    client = node.process.client
    task = client.call(tasks.send, "self/clerk", "wait_for_go('slow')")
    world.wait_until(lambda: "has read" in node.must("agents", "logs", "clerk").out, "read")
    client.erase("slow", entry_id)
    write(node, "slow", "now", tag="go")
    ended = client.call(tasks.wait, task["id"], wait_s=world.WAIT_S)
    assert ended["state"] == "TASK_STATE_COMPLETED", ended["why"]
    wait_purged(node, secret)


def test_removing_a_journal_deletes_the_recordings_of_its_readers(node):
    secret = new_secret()
    write(node, "dropped", secret)
    assert (
        node.must("task", "send", "self/clerk", "len(journal.open('dropped').read()[0])").out
        == "1\n"
    )
    node.must("journal", "remove", "dropped", "--yes")
    wait_purged(node, secret)


def test_consumer_continues_when_the_entry_that_stopped_it_is_erased(node):
    _, entry_id, _ = write(node, "numbers", "1", "not a number", "3")
    node.must("schedule", "add", "clerk", "--on-journal", "numbers", "--entries")
    assert entry_id in node.wait_event("consumer.stopped")["why"]
    node.process.client.erase("numbers", entry_id)
    world.wait_until(lambda: texts(node, "totals") == ["1", "3"], "the other entries")


def test_command_names_old_copies_of_the_database(node):
    (entry_id,) = write(node, "copied", "x")
    copies = [node.home / "node.db.damaged-1", node.home / "node.db.format-14"]
    recent = node.home / "node.db.format-32"
    for copy in (*copies, recent):
        copy.touch()
    erased = node.must("journal", "erase", "copied", entry_id, "--yes", "--json")
    assert erased.objects[0]["copies"] == list(map(str, copies))
    assert all(str(copy) in erased.err for copy in copies)
    assert not recent.exists()


def test_purge_that_a_kill_prevented_happens_at_the_next_start(node):
    secret = new_secret()
    entry_id, _ = write(node, "killed", secret, "kept")
    node.wait_indexed("killed")
    node.process.stop()
    indexes = {path: path.read_bytes() for path in (node.home / "cache").glob("search-*")}
    node.start()
    node.process.client.erase("killed", entry_id)
    node.process.kill()
    for path in (node.home / "cache").glob("search-*"):
        path.unlink()
    for path, data in indexes.items():  # as if the kill had come before the round
        path.write_bytes(data)
    assert files_with(node, secret)
    node.start()
    wait_purged(node, secret, entry_id)
