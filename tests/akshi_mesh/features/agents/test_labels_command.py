"""`agents labels` shows and changes an agent's labels, and `doctor` recommends them."""

import tomllib

import pytest

from tests.promises import world

pytestmark = pytest.mark.slow("processes")


@pytest.fixture(scope="module")
def node():
    """A stopped node."""
    with world.directory() as parent:
        yield world.node(parent, "ada")


def adding(node, name, *options):
    (folder := node.home.parent / name).mkdir()
    (folder / "agent.py").write_text("def answer(task):\n    return task.text\n")
    return "agents", "add", str(folder), "--no-trial", *options


def section(node, name):
    agents = tomllib.loads(node.process.config.read_text())["agents"]
    return next(agent for agent in agents if agent["name"] == name).get("labels")


def test_agent_without_inference_gets_labels_only_with_flag(node):
    node.must(*adding(node, "plain"))
    node.must(*adding(node, "wished", "--labels"))
    package = str(node.home.parent / "wished.akshi")
    node.must("agents", "pack", "wished", "--version", "1", "--out", package)
    node.must("agents", "add", package, "--name", "copy", "--no-trial")
    node.must("agents", "add", package, "--name", "kept", "--no-trial", "--labels")
    names = ("plain", "wished", "copy", "kept")
    assert [section(node, name) for name in names] == [None, {}, None, {}]


def test_labels_on_is_idempotent_and_off_removes_rules(node):
    node.must(*adding(node, "late"))
    assert "agents labels late --on" in node.must("agents", "labels", "late").err
    assert node.must("agents", "labels", "late", "--on", "--json").objects[0]["is_on"]
    config = node.process.config
    config.write_text(config.read_text() + 'allow = ["POST https://a.example"]\n')
    assert "POST https://a.example" in node.must("agents", "labels", "late", "--on").out
    assert "POST https://a.example" in node.must("agents", "labels", "late", "--off").err
    assert section(node, "late") is False
    assert node.must("agents", "labels", "late", "--on", "--json").objects[0]["is_on"]
    assert node.type("agents", "labels", "late", "--on", "--off").code == 2
    assert "nobody" in node.type("agents", "labels", "nobody", "--on").err


def test_label_sources_and_rules_are_edited_atomically(node):
    (diary := node.home.parent / "diary").mkdir()
    node.must(*adding(node, "ruled", "--cap", f"filesystem:{diary}"))
    labels, line = ("agents", "labels", "ruled"), "call-tool files/edit in /my notes"
    assert "ruled --on" in node.type(*labels, "--trust", "files:/diary").err
    assert node.must(*labels, "--on", "--json").objects[0]["sources"] == ["files:/diary"]
    shown = node.must(*labels, "--trust", "files:/diary", "--allow", line, "--allow", line).out
    assert "trusted  files:/diary" in shown
    written = {"trusted": ["files:/diary"], "allow": [line]}
    for option, entry, remedy in (
        ("--trust", "diary", "expected files:/FOLDER"),
        ("--public", "files:/dairy", "are files:/diary"),
        ("--allow", "call-tool files/edit in /", "expected a folder"),
        ("--remove", "append", "have no entry 'append'"),
    ):
        assert remedy in node.type(*labels, "--remove", line, option, entry).err
        assert section(node, "ruled") == written
    node.must(*labels, "--remove", line, "--remove", "files:/diary")
    assert section(node, "ruled") == {"trusted": [], "allow": []}


def test_ask_less_needs_labels_and_survives_other_edits(node):
    node.must(*adding(node, "quiet"))
    labels = ("agents", "labels", "quiet")
    assert "quiet --on" in node.type(*labels, "--ask-less").err
    assert "reversible" in node.must(*labels, "--on", "--ask-less").err
    assert "ask less  on" in node.must(*labels, "--on", "--allow", "GET https://a.example").out
    assert node.must(*labels, "--remove", "GET https://a.example", "--json").objects[0]["ask_less"]
    assert node.type(*labels, "--off", "--ask-less").code == 2
    assert "ask less" not in node.must(*labels, "--no-ask-less").out
    assert section(node, "quiet") == {"allow": []}


def test_label_rule_with_unknown_name_is_written_with_warning(node):
    node.must(*adding(node, "early", "--labels"))
    line = "call-tool mail/send to ann"
    said = node.must("agents", "labels", "early", "--allow", line, "--public", "peer:bob").err
    assert "early has no server 'mail'" in said
    assert "no peer 'bob'" in said
    assert f"--remove '{line}'" in said
    assert section(node, "early") == {"public": ["peer:bob"], "allow": [line]}
    node.must("agents", "labels", "early", "--remove", line)
    assert section(node, "early")["allow"] == []


def test_doctor_flags_unlabeled_agent_with_private_data_and_web_access(node):
    (notes := node.home.parent / "notes").mkdir()
    files, web = ("--cap", f"filesystem:{notes}"), ("--cap", "http_fetch:a.example")
    node.must(*adding(node, "exposed", *files, *web))
    node.must(*adding(node, "guarded", *files, *web, "--labels"))
    node.must(*adding(node, "mute", *files))
    node.must(*adding(node, "surfer", *web))
    findings = node.type("doctor", "--json").objects[0]["findings"]
    (found,) = (finding for finding in findings if finding["what"].startswith("labels"))
    assert (found["what"], found["ok"]) == ("labels of exposed", True)
    assert found["why"].endswith("akshi-node agents labels exposed --on")


def test_existing_data_is_unknown_until_cleared_and_clearing_is_audited(node):
    node.must(*adding(node, "keeper", "--cap", "database"))
    (database := node.process.home.databases_path / "keeper.db").parent.mkdir(exist_ok=True)
    database.touch()
    assert "labels are not enabled" in node.type("agents", "labels", "keeper", "--clear").err
    assert "private: database" in node.must("agents", "labels", "keeper", "--on").out
    assert "database  clean" in node.must("agents", "labels", "keeper", "--clear").out
    (record,) = (
        record
        for record in node.must("audit", "tail", "--json").objects
        if record["code"] == "cleared"
    )
    assert "private: database" in record["detail"]
