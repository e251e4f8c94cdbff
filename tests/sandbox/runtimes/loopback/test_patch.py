"""Applying the patch with `git am` reproduces the files in the agent's clone."""

import shutil
import subprocess

import pytest
import trio

from akshi_mesh.features.workspace.clone import clone
from sandbox.runtimes.native.copied_files import copy_files
from sandbox.runtimes.native.in_jail.acp.akshi_git import BASE, UNCOMMITTED
from tests.coding import ALONE, git, in_jail, repository

pytestmark = pytest.mark.slow("extended")

akshi_patch = in_jail("akshi_patch")
NoPatch, make_patch = akshi_patch.NoPatch, akshi_patch.make_patch

COMMIT = "git add -A && git commit -qm"
SETTINGS = (
    "diff.noprefix true",
    "color.ui always",
    "format.coverLetter true",
    "diff.external false",
    "diff.context 0",
)


@pytest.fixture
def work(tmp_path, monkeypatch):
    """Return a function that runs a script in a clone, and returns the patch and its remark."""
    for name, value in ALONE.items():
        monkeypatch.setenv(name, value)
    trio.run(clone, str(repository(tmp_path / "shop")), tmp_path / "project")

    def work(script):
        subprocess.run(["sh", "-ec", script], cwd=tmp_path / "project", check=True)
        before = git(tmp_path / "project", "status", "--short", "--branch")
        made = make_patch(tmp_path / "project")
        assert git(tmp_path / "project", "status", "--short", "--branch") == before
        return made

    return work


@pytest.mark.parametrize(
    ("script", "subjects"),
    [
        (f"echo a > a; {COMMIT} A; rm calc.py; printf '\\0\\1' > 'ä b'", "Uncommitted changes,A"),
        (f"git checkout -qb topic; git mv calc.py a.py; ln -s a.py b; {COMMIT} A", "A"),
        (f"echo a > a; {COMMIT} A --amend", "Changes of the conversation"),
        ("git checkout -q --orphan new; chmod -x run_tests.sh", "Changes of the conversation"),
        (
            f"git switch -qc t; echo a > a; {COMMIT} A; git switch -q -; git merge -q --no-ff t",
            "Changes of the conversation",
        ),
        ("git init -q demo; echo a > a; rm calc.py; mkdir calc.py; touch calc.py/b", UNCOMMITTED),
        (f"git commit -q --allow-empty -m E; echo a > a; {COMMIT} A", "A"),
        (
            "".join(f"git config {setting}; " for setting in SETTINGS) + "sed -i 1s/a,/c,/ calc.py",
            "Uncommitted changes",
        ),
    ],
)
def test_applied_patch_reproduces_the_clone(work, tmp_path, script, subjects):
    patch, remark = work(script)
    shop, project = tmp_path / "shop", tmp_path / "project"
    git(shop, "am", stdin=patch)
    shutil.rmtree(project / "demo", ignore_errors=True)
    git(project, "add", "-A")
    assert git(shop, "rev-parse", "HEAD^{tree}") == git(project, "write-tree")
    assert git(shop, "log", "--format=%s").split("\n") == [*subjects.split(","), "Begin"]
    assert remark == ""


def test_virtualenvs_and_node_modules_are_not_in_the_patch(work):
    script = "mkdir .venv node_modules env; touch .venv/a node_modules/b env/pyvenv.cfg env/c"
    assert work(script) == (b"", "")


def test_nested_repository_becomes_files_and_remark_lists_caveats(work, tmp_path):
    patch, remark = work(
        f"""git switch -qc fix; echo a > a; {COMMIT} A; git switch -q -
        git init -q web; cd web; echo a > index.js; {COMMIT} Web; cd ..; {COMMIT} Scaffold
        mkdir .husky; touch .husky/post-applypatch $(seq 100)"""
    )
    git(tmp_path / "shop", *remark.partition(": git ")[2].split(), stdin=patch)
    assert (tmp_path / "shop/web/index.js").read_text() == "a\n"
    assert remark.split("\n") == [
        "Left out, other branches: fix.",
        "changes.patch has 102 files.",
        "Git or an editor may run these, so read them first: .husky/post-applypatch."
        " To apply the patch without hooks: git -c core.hooksPath=/dev/null am",
    ]


def test_commit_messages_with_diff_markers_survive_git_am(work, tmp_path):
    body = "Before\n---\nAfter\ndiff --git a/x b/x\n--- a/x\n+++ b/x\n@@ -1 +1 @@\n-a\n+b"
    patch, remark = work(f"echo a > a; {COMMIT} '[SHOP-12] Fix\n\n{body}'; echo b > b")
    git(tmp_path / "shop", *remark.partition(": git ")[2].split(), stdin=patch)
    message = git(tmp_path / "shop", "log", "-1", "--format=%B", "HEAD~")
    assert message.replace("\n ", "\n") == f"[SHOP-12] Fix\n\n{body}"
    assert "indented by a space" in remark


def test_oversized_history_is_squashed_into_one_commit(work, monkeypatch):
    monkeypatch.setattr(akshi_patch, "PATCH_BYTES_MAX", 5_000)
    patch, remark = work(f"seq 5000 > large; {COMMIT} A; rm large; echo a > a; {COMMIT} B")
    assert b"+++ b/a\n" in patch
    assert remark == "The commits are too large, so one commit has all changes."


def test_suggested_command_preserves_carriage_returns(work, tmp_path):
    patch, remark = work("printf 'a\\r\\n' > a.bat")
    git(tmp_path / "shop", *remark.partition(": git ")[2].split(), stdin=patch)
    assert (tmp_path / "shop" / "a.bat").read_bytes() == b"a\r\n"


def test_oversized_patch_or_missing_base_raises_with_a_hint(work, tmp_path, monkeypatch):
    monkeypatch.setattr(akshi_patch, "PATCH_BYTES_MAX", 100)
    with pytest.raises(NoPatch, match="remove files"):
        work("echo a > a")
    git(tmp_path / "project", "update-ref", "-d", BASE)
    with pytest.raises(NoPatch, match="git rev-parse"):
        make_patch(tmp_path / "project")


@pytest.mark.parametrize(
    "script",
    [
        "",
        "rm .git/info/exclude",
        "git add -f .env",
        f"git add -f .env; {COMMIT} Leak",
        f"git add -f .env; {COMMIT} Leak; git rm -q .env; {COMMIT} Undo",
        "git switch -c t; git add -f .env; git commit -m Leak; git switch -; git merge -s ours t",
    ],
)
def test_a_copied_file_is_in_neither_the_patch_nor_the_branch(work, tmp_path, script):
    shop, project = tmp_path / "shop", tmp_path / "project"
    copy_files(shop, project, [".env"])
    patch, remark = work(f"grep -q owner .env; echo a > a; {COMMIT} Clean; echo b > b; {script}")
    assert b"of-the-owner" not in patch
    assert "Leak" in remark if "Leak" in script else remark == ""

    branch = in_jail("akshi_branch")
    branch.record_turn(project, "Turn")
    _, facts, _ = branch.answer_request(project, {"fetch": {"have": []}}, b"")
    assert ".env" not in git(project, "rev-list", "--objects", facts["tip"])
    assert git(project, "diff", "--name-only", BASE, facts["tip"]) == "a\nb"
    assert "Clean" in git(project, "log", "--format=%s", facts["tip"])
