"""The node names an author's mistakes, and accepts all the syntax that agents can run."""

import pytest

from akshi_mesh.features.agents import operations
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

ANSWER = "\ndef answer(task): return 'ok'\n"


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory:
        node = world.node(directory, "host", '[[journals]]\nname = "empty"\n')
        with world.running(node):
            yield node


def develop(node, source, code, *allow):
    """Start `code` as an agent, and return its info once it is ready."""
    source.write_text(code)
    node.process.client.call(operations.develop, source.stem, str(source), allow=list(allow))
    node.wait_agents_ready()
    return node.process.client.call(operations.show, source.stem)


@pytest.mark.parametrize(
    ("code", "failure"),
    [
        ("import absent" + ANSWER, "No module named 'absent'"),
        ("print('hi')\nraise ValueError('one\\ntwo')" + ANSWER, "ValueError: one two"),
        ("import sys, time\ntime.time()\nsys.exit(3)" + ANSWER, "SystemExit: 3"),
        ("def anwser(task): pass", "no function `answer(task)`"),
    ],
)
def test_list_names_a_failed_import_until_it_is_fixed(node, tmp_path, code, failure):
    info = develop(node, tmp_path / "broken.py", code)
    assert (info["state"], info["why"], info["restarts"]) == ("ready", "", 0)
    assert not info["early_call"]
    assert failure in info["import_failure"]
    assert failure in node.must("agents", "list").out
    assert node.ask("self/broken", "hi")["result"]["metadata"]["code"] == "guest-error"
    assert "import_failure" not in develop(node, tmp_path / "broken.py", "print(1)" + ANSWER)


def test_import_check_has_no_capabilities_and_does_not_blame_their_use(node, tmp_path):
    code = "import akshi\nakshi.journal.append('a', 'imported')" + ANSWER
    assert "import_failure" not in develop(node, tmp_path / "early.py", code, "journal")
    assert node.ask("self/early", "hi")["text"] == "ok"
    assert node.must("journal", "read", "early").out.count("imported") == 1
