"""On a real node, a retry reads the file of an entry that `keep` has removed."""

import pytest

from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.schedule import operations as schedules
from tests.akshi_mesh.features.files.stores import attach, paths_with
from tests.promises import world
from tests.promises.world import wait_until

pytestmark = pytest.mark.slow("processes")

READER = """import akshi

def answer(task):
    for entry in task.entries:
        assert akshi.journal.open("ready").read()[0], "not ready"
        akshi.journal.append("seen", akshi.journal.open("photos").open(entry).read().decode())
    return "read"
"""


def test_retry_reads_the_file_after_keep_has_removed_its_entry():
    def texts(journal):
        return [entry["text"] for entry in client.call(journals.read, journal)["entries"]]

    with world.directory() as directory:
        (directory / "reader.py").write_text(READER)
        node = world.node(directory, "base", '[[journals]]\nname = "photos"\nkeep = "1s"\n')
        with world.running(node):
            client = node.process.client
            caps = ("--cap=journal", "--cap=journal:photos", "--cap=journal:ready")
            node.must("agents", "add", str(directory / "reader.py"), *caps)
            options = ("--on-journal", "photos", "--entries", "--on-failure", "set-aside")
            node.must("schedule", "add", "reader", *options)
            attach(node, "photos", b"roof")
            wait_until(lambda: client.call(schedules.list_)[0].set_aside, "a set-aside entry")
            wait_until(lambda: not texts("photos"), "the removal")
            assert "whose files take 4 B" in str(node.must("status", "--json").objects)
            client.append("ready", "yes")
            node.must("schedule", "retry", "reader", "--all")
            wait_until(lambda: texts("reader") == ["roof"], "the retry")
            wait_until(lambda: not paths_with(node, b"roof"), "the deletion")
