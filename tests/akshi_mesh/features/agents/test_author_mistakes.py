"""The node names an author's mistakes, and accepts all the syntax that agents can run."""

import subprocess
import sys

import pytest

from akshi_mesh.features.agents import operations
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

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
        ("import akshi\n@akshi.agent" + ANSWER, "remove `@akshi.agent`"),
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


@pytest.mark.parametrize("options", [(), ("--plain",)], ids=["jail", "plain"])
def test_dev_says_how_to_declare_an_agent(node, tmp_path, options):
    source = tmp_path / "decorated.py"
    source.write_text("import akshi\n@akshi.agent" + ANSWER)
    # --plain replaces the SDK's host for its whole process, so it must not run in this one.
    command = [sys.executable, "-I", "-m", "akshi_mesh", "agents", "dev", str(source), *options]
    command += ["--once", "--check", "--home", str(node.home)]
    refused = subprocess.run(command, capture_output=True, text=True, check=False)
    assert refused.returncode
    assert "remove `@akshi.agent`" in refused.stdout + refused.stderr


def test_import_check_has_no_capabilities_and_does_not_blame_their_use(node, tmp_path):
    code = "import akshi\nakshi.journal.append('a', 'imported')" + ANSWER
    assert "import_failure" not in develop(node, tmp_path / "early.py", code, "journal")
    assert node.ask("self/early", "hi")["text"] == "ok"
    assert node.must("journal", "read", "early").out.count("imported") == 1


MODERN = """
"Looks up a key."
import akshi as sdk
from akshi import (
    database,
)

type Table[T] = dict[str, T]

def unused(d):
    # sdk.spend
    return t"{sdk.http.get(f"https://shop.example/{d["k"]}")}", sdk.journal.open("other")

def answer(task):
    d = {"k": "found"}
    return f"{d["k"]}"
"""


def test_add_and_pack_accept_the_syntax_of_the_agents_python(node, tmp_path):
    (tmp_path / "modern.py").write_text(MODERN)
    notes = node.must("agents", "add", str(tmp_path / "modern.py")).err
    used = [name for name in ("database", "http_fetch", "journal", "spend") if name in notes]
    assert used == ["database", "http_fetch"]
    assert node.ask("self/modern", "hi")["text"] == "found"
    package = tmp_path / "modern.akshi"
    node.must("agents", "pack", "modern", "--version", "1", "--out", str(package))
    assert b"Looks up a key." in package.read_bytes().replace(MODERN.encode(), b"")


def test_add_refuses_a_real_syntax_error_even_without_a_trial(node, tmp_path):
    (tmp_path / "agent.py").write_text(MODERN)
    (tmp_path / "unused.py").write_text("type A = int\nif A\n")
    refused = node.type("agents", "add", str(tmp_path), "--name", "typo", "--no-trial")
    assert refused.code == 2
    assert "unused.py, line 2" in refused.err


TAGGER = """
import akshi

def answer(task):
    for tag in ("orders", "orders", "empty", "note", "tagger"):
        akshi.journal.append(tag, "text")
    return "ok"
"""


def test_tag_that_names_a_journal_is_warned_of_once(node, tmp_path):
    node.must("journal", "append", "orders", "first")
    source = tmp_path / "tagger.py"
    develop(node, source, TAGGER, "journal")
    for _ in range(2):
        assert node.ask("self/tagger", "hi")["text"] == "ok"
    lines = node.must("agents", "logs", "tagger", "--json").objects
    first, second = (line["text"] for line in lines if line["kind"] == "warning")
    assert 'journal.open("orders")' in first
    assert 'journal.open("empty")' in second
    command = ("agents", "dev", str(source), "--once", "--inherit", "--cap", "journal")
    assert node.must(*command).out.count('journal.open("orders")') == 1
    plain = [sys.executable, "-I", "-m", "akshi_mesh", *command, "--plain", "--home", node.home]
    assert subprocess.check_output(plain, text=True).count('journal.open("orders")') == 1
