"""The agent of docs/howto/mcp.md, with the official servers, used from a second node."""

import json
import os
import stat
import subprocess

import pytest

from tests.akshi_mesh.features.mcp import official
from tests.howto import mcp_guide
from tests.howto.workbench import ROOT
from tests.promises import world

pytestmark = [pytest.mark.slow(first=True), official.needs_servers]
PATIENT = ("--timeout", "4m")  # a task may have to start three servers


def call(tool, **arguments):
    """Return a message that makes the scripted model call a tool."""
    return f"call {tool} {json.dumps(arguments)}"


@pytest.fixture(scope="module")
def desk():
    with mcp_guide.followed((ROOT / "docs/howto/mcp.md").read_text()) as folders:
        yield folders


def must(home, *words):
    done = world.typed(home, *words)
    assert done.code == 0, done
    return done


def ask(desk, text):
    return must(desk.laptop, "task", "send", "server/helper", text, *PATIENT).out


def waiting(desk, text):
    """Send a task that needs approval, and return its id and the approval request's id."""
    task = must(desk.laptop, "task", "send", "server/helper", text, "--no-wait", "--json")

    def questions():
        return must(desk.server, "approvals", "list", "--json").objects

    world.wait_until(questions, "a question")
    return task.objects[0]["id"], questions()[0]["id"]


def test_reading_needs_no_approval(desk):
    assert "buy milk" in ask(desk, call("files_read_text_file", path=f"{desk.project}/notes.txt"))


def test_commit_waits_for_approval(desk):
    log = ["git", "-C", desk.project, "log", "--all", "--format=%s"]
    commit = call("git_git_commit", repo_path=str(desk.project), message="Add notes")
    task, asked = waiting(desk, commit)
    assert "the tool git_commit of git" in must(desk.server, "approvals", "list").out
    assert subprocess.check_output(log, text=True) == ""
    must(desk.server, "approvals", "approve", asked)
    must(desk.laptop, "task", "watch", task)
    assert subprocess.check_output(log, text=True) == "Add notes\n"


def test_howto_leaves_files_owned_by_user_and_prompts_paid(desk):
    assert "On branch" in ask(desk, call("git_git_status", repo_path=str(desk.project)))
    assert {path.stat().st_uid for path in desk.project.rglob("*")} == {os.getuid()}
    assert "paid" in must(desk.server, "spend", "payments").out
    assert "this node may: a2a:helper" in must(desk.laptop, "trust", "show", "server").out
    assert "there" not in must(desk.server, "trust", "show", "laptop", "--json").objects[0]


def test_always_rule_allows_one_tool_and_rewritten_file_keeps_mode(desk):
    script = desk.project / "run.sh"
    script.touch()
    script.chmod(0o750)
    task, asked = waiting(desk, call("files_write_file", path=str(script), content="one"))
    rule = must(desk.server, "approvals", "always", asked, "--yes").err
    assert "call-tool files/write_file" in " ".join(rule.replace("|", " ").split())
    must(desk.laptop, "task", "watch", task)
    ask(desk, call("files_write_file", path=str(script), content="two"))
    assert (script.read_text(), stat.S_IMODE(script.stat().st_mode)) == ("two", 0o750)
    assert must(desk.server, "approvals", "list", "--all").out.count("used, always") == 1

    cat = {"name": "Tom", "entityType": "cat", "observations": []}
    task, asked = waiting(desk, call("memory_create_entities", entities=[cat]))
    must(desk.server, "approvals", "approve", asked)
    must(desk.laptop, "task", "watch", task)
    assert "Tom" in ask(desk, call("memory_read_graph"))
