"""The first semantic search of a large journal is complete, or says that it is not."""

import pytest

from akshi_mesh.features.journal import operations as journals
from sync.search import EAGER_ENTRIES
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

SEARCH = ("journal", "search", "finder", "ketle", "--mode", "vector", "--limit", "1")
FINDER = "import akshi\ndef answer(task):\n    return akshi.journal.find(task.text)[0].text\n"


def test_stopped_node_fails_the_search_and_a_running_one_completes_it() -> None:
    with world.directory() as path:
        (source := path / "finder.py").write_text(FINDER)
        ada = world.node(path, "ada", world.agent("finder", source, capabilities=["journal"]))
        with world.running(ada):
            for _ in range(EAGER_ENTRIES // 100):
                ada.process.client.call(journals.append_batch, "finder", ["filler"] * 100)
            ada.must("journal", "append", "finder", "the kettle is in the shed")
        partial = ada.type(*SEARCH)
        assert partial.code == 5
        assert "partial" in partial.err
        assert partial.err.splitlines()[-1].endswith("run --detach")
        with world.running(ada):
            assert "kettle" in ada.must("task", "send", "self/finder", "ketle").out
            assert "kettle" in ada.must(*SEARCH).out
