"""An agent that its owner has stopped stays stopped while its code is reloaded."""

import pytest

from akshi_mesh.features.agents import operations
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


def test_reload_leaves_a_stopped_agent_stopped_until_it_is_started(tmp_path):
    """The node cannot tell this from a stop while the command installs libraries."""
    source = tmp_path / "clerk.py"
    source.write_text("def answer(task): return 'old'")
    with world.directory() as directory:
        node = world.node(directory, "host")
        with world.running(node):
            node.must("agents", "add", str(source), "--no-trial")
            node.must("agents", "stop", "clerk")
            source.write_text("def answer(task): return 'new'")
            reloaded = node.must("agents", "reload", "clerk", "--approve")
            assert operations.HELD in reloaded.out
            assert "akshi-node agents start clerk" in reloaded.err
            node.start()
            assert node.process.client.call(operations.show, "clerk")["why"] == operations.HELD
            node.must("agents", "start", "clerk")
            assert node.ask("self/clerk", "hi")["text"] == "new"
