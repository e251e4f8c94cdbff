"""The documented retention commands bound a journal and the audit log on a running node."""

import pytest

from akshi_mesh.features.journal import operations as journal
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

NOTES = '[[journals]]\nname = "notes"\n'


def test_keep_and_drop_remove_entries_and_node_stays_consistent() -> None:
    with world.directory() as path:
        ann = world.node(path, "ann", NOTES)
        process = ann.process

        def texts(*command: str) -> list[str]:
            return [entry["text"] for entry in ann.must("journal", *command, "--json").objects]

        with world.running(ann):
            for word in ("kettle", "shed", "garden"):
                process.client.call(journal.append, "notes", word)
            ann.wait_indexed("notes")
            assert texts("search", "notes", "kettle") == ["kettle"]
            limited = f'{NOTES}keep = "500B"\n[audit]\nkeep = "1kB"\n'
            process.config.write_text(process.config.read_text().replace(NOTES, limited))
            ann.must("reload")
            world.wait_until(lambda: texts("read", "notes") == ["shed", "garden"], "the removal")
            assert texts("search", "notes", "kettle") == []
            (status,) = ann.must("status", "--json").objects
            assert status["disk"]["free_bytes"] > 0
            assert ann.type("journal", "remove", "notes").code == 3, "nobody has confirmed it"
            assert (
                ann.must("journal", "remove", "notes", "--yes", "--json").objects[0]["entries"] == 2
            )
            ann.must("audit", "export", str(path / "copy"))
            assert (
                process.home.exported_path.read_bytes() == (path / "copy/checkpoint").read_bytes()
            )
            ann.must("fsck")
