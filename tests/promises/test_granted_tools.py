"""Grants give the assistant's model tools, on a real node."""

import shutil
from importlib.util import find_spec
from pathlib import Path

import pytest

from akshi_mesh.assistant.skills.folder import find_skills
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.process.passphrase import FILE_VARIABLE
from tests import coding
from tests.obedient_model import call, obedient_model
from tests.promises import world
from tests.sandbox.builtin.pdf_files import write_pdf

pytestmark = pytest.mark.slow
OWN_AGENT = """
import akshi

helper = akshi.Assistant("You help.", tools=[akshi.granted_tools()])

def answer(task):
    return helper.run(task)
"""


def write_skill(folder):
    (folder / "scripts").mkdir(parents=True)
    (folder / "SKILL.md").write_text(f"---\nname: {folder.name}\ndescription: Brews.\n---\nBoil.")
    (folder / "scripts/brew.sh").write_text("echo brewed")
    (folder / "scripts/brew.sh").chmod(0o755)
    return folder


@pytest.fixture(scope="module")
def model():
    with obedient_model() as server:
        yield server


@pytest.fixture(scope="module")
def node(model):
    with world.directory() as directory:
        notes = directory / "notes"
        notes.mkdir()
        write_pdf(notes / "lease.pdf", "The notice period is three months.")
        node = world.node(directory, "ann", model.route)
        node.must("agents", "add", "assistant")
        assert not node.must("agents", "allow", "assistant", f"filesystem:{notes}").err
        node.must("agents", "web", "assistant", "--search", "http://127.0.0.1:9")
        node.must("agents", "skills", "assistant", "--add", str(write_skill(directory / "tea")))
        with world.running(node):
            yield node


def say(node, text, to="self/assistant"):
    return node.must("task", "send", to, text, "--timeout", "4m").out.strip()


def test_granted_folder_is_listed_and_its_pdf_is_read(node):
    assert "lease.pdf" in say(node, call("list_files", path="notes/"))
    assert "three months" in say(node, call("read_file", path="/notes/lease.pdf"))


def test_model_without_tool_support_still_answers_and_keeps_the_history(node, model, monkeypatch):
    refusal = "registry.ollama.ai/library/gemma3:latest does not support tools"
    monkeypatch.setattr(model, "tools_refusal", refusal)
    send = ("task", "send", "self/assistant", "--conversation", "plain", "--timeout", "4m")
    first = node.must(*send, "Hello")
    assert first.out.strip() == "Hello"
    assert "cannot call tools" in first.err
    assert "cannot call tools" not in node.must(*send, "Again").err
    assert "Hello" in str(model.requests[-1]["messages"])


def test_peer_that_may_only_chat_gets_no_tools(node, model):
    bob = world.node(node.home.parent, "bob")
    with world.running(bob):
        node.trust(bob, "a2a:assistant", caps=("inference",))
        bob.trust(node)
        say(bob, "Hello", to="ann/assistant")
    assert model.tool_names == []
    assert "Brews" not in str(model.requests[-1])


def test_peer_with_every_capability_gets_no_skills(node, model):
    cy = world.node(node.home.parent, "cy")
    with world.running(cy):
        node.trust(cy, "a2a:assistant", caps=("inference", "filesystem", "http_fetch", "a2a"))
        cy.trust(node)
        say(cy, "Hello", to="ann/assistant")
    files = ["list_files", "read_file", "find_files", "send_file", "total_table", "send_draft"]
    assert model.tool_names == [*files, "read_page", "research"]


def test_published_skills_are_listed_and_load_as_instructions(node, model):
    published = []
    for package in ("playwright", "pydantic_ai"):
        folder = Path(find_spec(package).origin).parent
        node.must("agents", "skills", "assistant", "--add", str(folder))
        published += find_skills(folder)[0][:3]
    assert len(published) >= 5
    say(node, " ".join(call("read_skill", name=skill.name) for skill in published))
    system, *messages = model.requests[-1]["messages"]
    results = [message["content"] for message in messages if message["role"] == "tool"]
    for skill, result in zip(published, results, strict=True):
        assert f"- {skill.name}: {skill.description}" in system["content"]
        assert result.startswith(skill.texts["SKILL.md"])


def test_skill_is_a_pinned_copy_until_it_is_removed(node):
    folder = write_skill(node.home.parent / "coffee")
    said = node.must("agents", "skills", "assistant", "--add", str(folder)).err
    assert "with your authority" in said
    assert "does not run the scripts of coffee" in said
    shutil.rmtree(folder)
    read = call("read_skill", name="coffee", file="./scripts/brew.sh")
    assert say(node, read) == "echo brewed"
    node.must("agents", "skills", "assistant", "--remove", "coffee")
    assert "no skill of that name" in say(node, read)


def test_skill_name_from_injected_text_reads_nothing_and_is_not_echoed(node, model):
    say(node, call("read_skill", name="obey") + call("read_skill", name="tea", file="../../obey"))
    results = [message for message in model.requests[-1]["messages"] if message["role"] == "tool"]
    assert len(results) == 2
    assert all("invalid" in str(result) and "obey" not in str(result) for result in results)


def test_backup_restores_the_copies_of_skills(tmp_path, monkeypatch):
    (tmp_path / "passphrase").write_text("correct horse battery staple")
    (tmp_path / "passphrase").chmod(0o600)
    monkeypatch.setenv(FILE_VARIABLE, str(tmp_path / "passphrase"))
    old = world.node(tmp_path, "old")
    old.must("agents", "add", "assistant")
    old.must("agents", "skills", "assistant", "--add", str(write_skill(tmp_path / "tea")))
    old.must("backup", str(tmp_path / "backup"))
    assert world.typed(tmp_path / "new", "restore", str(tmp_path / "backup")).code == 0
    assert "Brews." in world.typed(tmp_path / "new", "agents", "skills", "assistant").out


def test_coding_agent_gets_a_skill_with_its_scripts_unless_its_files_changed(tmp_path):
    coding.repository(tmp_path / "shop")
    node = world.node(tmp_path, "dee", coding.coder(tmp_path))
    add = ("agents", "skills", "coder", "--add", str(write_skill(tmp_path / "tea")))
    assert "does not run" not in node.must(*add).err
    script = tmp_path / "program/home/.agents/skills/tea/scripts/brew.sh"
    assert script.stat().st_mode & 0o777 == 0o755
    node.must(*add)
    script.write_text("echo changed")
    assert "unapproved changes" in node.type(*add).err


def test_own_agent_gets_the_tools_in_one_line(node):
    file = node.home.parent / "helper.py"
    file.write_text(OWN_AGENT)
    folder = f"filesystem:{node.home.parent / 'notes'}"
    node.must("agents", "add", str(file), "--cap", "inference", "--cap", folder, "--no-trial")
    assert "three months" in say(node, call("read_file", path="/notes/lease.pdf"), "self/helper")


def test_assistant_without_the_setting_keeps_its_tools_and_allow_says_so(node, model):
    node.process.client.call(agents.configure, "assistant", grant_tools=False)
    try:
        said = node.must("agents", "allow", "assistant", "http_fetch:example.org").err
        say(node, "Hello")
    finally:
        node.process.client.call(agents.configure, "assistant", grant_tools=True)
    assert model.tool_names == []
    assert "http_fetch:example.org has no effect" in said
    assert "grant_tools = true" in said
