"""A Python agent serves its approved code while its files differ from it."""

import shutil

import pytest

from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [needs_jail, pytest.mark.slow("processes")]

AGENT = '[[agents]]\nname = "clerk"\nsource = "../clerk"\ntier = {}\n'


def write(folder, word):
    folder.mkdir(exist_ok=True)
    (folder / "agent.py").write_text("import words\nanswer = lambda task: words.WORD\n")
    (folder / "words.py").write_text(f"WORD = {word!r}\n")


@pytest.fixture(params=[1, 2])
def tier(request):
    return request.param


@pytest.fixture
def killed(tier):
    """A node that has run the code `first`, and is down."""
    with world.directory() as directory:
        write(directory / "clerk", "first")
        node = world.node(directory, "host", AGENT.format(tier))
        with world.running(node):
            assert (task := node.ask("self/clerk", "hi"))["text"] == "first", task["why"]
            node.process.kill()
            yield node


def test_changed_files_wait_for_approval_while_the_approved_copy_serves(killed, tier):
    write(killed.home.parent / "clerk", "second")
    assert "cannot run" not in killed.must("config", "check").err
    killed.start()
    assert killed.ask("self/clerk", "hi")["text"] == "first"
    shown = killed.type("status").err
    assert ("(words.py)" if tier == 2 else "(its source)") in shown
    assert "agents reload clerk --approve" in shown
    assert killed.type("agents", "reload", "clerk").code == 3
    killed.must("agents", "reload", "clerk", "--approve")
    assert killed.ask("self/clerk", "hi")["text"] == "second"


def test_approved_copy_serves_while_the_files_are_missing(killed):
    shutil.rmtree(killed.home.parent / "clerk")
    killed.start()
    assert killed.ask("self/clerk", "hi")["text"] == "first"
    assert "copy of its approved code" in killed.type("status").err


def test_approved_copy_does_not_stand_in_for_another_source(killed):
    write(killed.home.parent / "other", "second")
    config = killed.process.config
    config.write_text(config.read_text().replace("../clerk", "../other"))
    killed.start()
    (agent,) = killed.must("agents", "list", "--json").objects
    assert agent["state"] == "stopped"
