"""`task checkout` and `task push` with real git at both ends, and no node between them."""

import hashlib
import random
import subprocess
import zlib
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.cli import output
from akshi_mesh.errors import CommandFailed, Refused, Unreachable, UsageError
from akshi_mesh.features.task import branch
from akshi_mesh.features.task import repository as repository_module
from akshi_mesh.features.workspace.clone import clone
from sandbox.runtimes.native.in_jail.acp import akshi_git
from sandbox.runtimes.native.in_jail.acp.akshi_git import BUNDLE_REF, GitFailed, pack_in
from tests.coding import ALONE, git, in_jail, repository, state_of

pytestmark = pytest.mark.slow("processes")

akshi_branch = in_jail("akshi_branch")
COMMIT = "git add -A 2>/dev/null && git commit -qm"
TRACKING = "akshi/server/coder/fix"


class Ends(branch.Remote):
    """The owner's repository `mine`, and the agent's clone `project`."""

    def __init__(self, at, monkeypatch, capsys):
        self.session = SimpleNamespace(as_json=False, answer=self.answer, call=lambda *_, **__: [1])
        super().__init__(self.session, "server/coder", "fix", "5m", None)
        self.mine, self.project, self.capsys = repository(at / "mine"), at / "project", capsys
        self.patch, self.bundles = monkeypatch, []
        trio.run(clone, str(self.mine), self.project)
        for name, value in ALONE.items():
            monkeypatch.setenv(name, value)
        monkeypatch.chdir(self.mine)

    def answer(self, _value, *, text):
        output.print_lines(*text)

    def as_agent(self, act):
        with self.patch.context() as patch:
            patch.setenv("GIT_COMMITTER_EMAIL", repository_module.AGENT_EMAIL)
            return act()

    def agent(self, script):
        self.as_agent(lambda: subprocess.run(["sh", "-ec", script], cwd=self.project, check=True))

    def owner(self, script):
        subprocess.run(["sh", "-ec", script], check=True)

    def ask(self, _text, request, bundle=b""):
        done = self.as_agent(lambda: akshi_branch.answer_request(self.project, request, bundle))
        self.bundles.append(bundle or done[2])
        return done[1:]

    def checkout(self):
        branch.checkout(self.session, self, None)
        return "".join(self.capsys.readouterr())

    def push(self, *, is_forced=False):
        branch.push(self.session, self, None, is_forced=is_forced)
        return "".join(self.capsys.readouterr())

    def obey(self, said):
        """Run the git command with which a hint ends."""
        self.owner("git " + said.strip().rpartition(": git ")[2] + " >/dev/null 2>&1")

    def files(self):
        return set(git(self.mine, "ls-tree", "-r", "--name-only", TRACKING).split("\n"))

    def subjects(self, name="coder/fix"):
        return git(self.mine, "log", "--format=%s", name).split("\n")[:-1]


@pytest.fixture
def ends(tmp_path, monkeypatch, capsys):
    return Ends(tmp_path, monkeypatch, capsys)


def test_inner_repositories_come_as_files_and_all_else_is_named(ends):
    ends.agent(
        f"""git switch -qc other; echo a > other; {COMMIT} Other; git switch -q main
        echo a >> calc.py; git stash -q
        git init -q web; echo a > web/index.js; (cd web; {COMMIT} Web); {COMMIT} Scaffold
        git init -q svc; echo a > svc/a; git init -q svc/in; echo a > svc/in/b
        echo dist > svc/.gitignore; mkdir svc/dist; touch svc/dist/out
        git worktree add -q .worktrees/fix -b fix; echo a > .worktrees/fix/edit
        git update-index --add --cacheinfo 160000,{"1" * 40},sub; mkdir sub; touch sub/fix.c
        git config -f .gitmodules submodule.sub.path sub
        echo lib/ > .gitignore; mkdir -p src/lib; touch src/lib/util.ts
        mkdir -p venv/bin node_modules/a; touch venv/pyvenv.cfg venv/bin/pip node_modules/a/b
        echo '*.png filter=lfs' > .gitattributes; echo picture > new.png
        mkfifo pipe; deep={"d/" * 210}; mkdir -p $deep; touch $deep/f"""
    )
    before = state_of(ends.project / ".git").keys()
    said = ends.checkout()
    assert ends.files() == {
        *("calc.py", "run_tests.sh", "web/index.js", "svc/a", "svc/in/b", "svc/.gitignore"),
        *("sub", ".gitmodules", ".gitignore", ".gitattributes", "new.png"),
    }
    for words in (
        "other branches: other.",
        "stashes: WIP on main",
        "work trees: .worktrees/fix.",
        "files in submodules: sub.",
        "ignored files: src/lib/, svc/dist/.",
        "too deep: d/d/",
        "plain files: new.png.",
        "read it first: '.gitattributes'",
    ):
        assert words in " ".join(said.replace("\n| ", "").split())
    assert state_of(ends.project / ".git").keys() == before


def test_what_is_too_large_costs_nothing_else(ends, monkeypatch):
    for module in (akshi_git, akshi_branch):
        monkeypatch.setattr(module, "BUNDLE_BYTES_MAX", 50_000)
    ends.agent(f"echo a > a; {COMMIT} A; head -c 60000 /dev/urandom > large; echo b > b")
    assert "too large: large." in ends.checkout()
    assert ends.subjects() == ["Uncommitted changes", "A"]
    ends.owner("git switch -q coder/fix; echo c > c; git add c; git commit -qm C; git switch -q -")
    ends.push()
    assert {"c", "large"} <= {one.name for one in ends.project.iterdir()}
    ends.agent(f"{COMMIT} Large; rm large; echo d > d; {COMMIT} Small")
    assert "one commit has all changes" in ends.checkout()
    assert ends.subjects()[:2] == ["Changes of the conversation", "C"]
    assert {"a", "b", "c", "d"} <= ends.files()


def test_the_branch_follows_the_agent_and_keeps_the_owners_commits(ends):
    ends.agent("head -c 9000 /dev/urandom > noise; git add noise; git commit -qm A; echo 1 > a")
    assert "coder/fix: 2 new commits" in ends.checkout()
    assert ends.checkout() == "coder/fix: nothing new\n"
    ends.agent("git commit -q --amend -m B; echo 2 > a")
    assert "the agent has rewritten its commits" in ends.checkout()
    assert ends.subjects() == ["Uncommitted changes", "B"]

    ends.owner("git switch -q coder/fix; echo o > o; git add o; git commit -qm Mine")
    assert " task push server/coder --conversation fix" in ends.checkout()
    ends.agent("echo 3 > a")
    with pytest.raises(Refused, match="has work that coder/fix lacks"):
        ends.push()
    assert not (ends.project / "o").exists()
    said = ends.checkout()
    assert len(ends.bundles[-1]) < 1_000, "only what the owner lacks"
    assert ends.subjects()[0] == "Mine"
    ends.obey(said)
    assert "pushed coder/fix: 1 commit" in ends.push()
    assert git(ends.project, "rev-parse", "HEAD") == git(ends.mine, "rev-parse", "HEAD")
    assert git(ends.project, "status", "--short") == ""
    assert "with: Mine. Changed files: o." in akshi_branch.take_news(ends.project)
    assert akshi_branch.take_news(ends.project) == ""
    assert "nothing new" in ends.push()

    ends.agent("echo 4 > a")
    said = ends.checkout()
    assert (ends.mine / "a").read_text() == "3\n"
    assert git(ends.mine, "status", "--short") == "?? .env"
    ends.obey(said)
    assert (ends.mine / "a").read_text() == "4\n"

    ends.owner("git switch -q main")
    ends.agent("git reset -q --hard HEAD~")
    assert "1 commit that the conversation lacks" in ends.checkout()
    assert "Mine" in ends.subjects()


def refusal_of_push(ends):
    with pytest.raises(Refused) as refused:
        ends.push()
    return refused.value.hint


@pytest.fixture
def fetched(ends):
    """Return ends after one turn, whose commit A is on the branch."""
    ends.agent(f"echo a > a; {COMMIT} A")
    ends.checkout()
    return ends


def test_the_hint_moves_the_branch_of_another_work_tree_and_not_main(fetched):
    fetched.owner("git worktree add -q '../a tree' coder/fix")
    fetched.agent(f"echo b > b; {COMMIT} B")
    fetched.obey(fetched.checkout())
    assert (fetched.subjects(), fetched.subjects("main")) == (["B", "A"], [])


def test_a_branch_stays_during_its_rebase(fetched):
    fetched.owner(f"echo m > a; {COMMIT} M; ! git rebase main coder/fix >/dev/null 2>&1")
    fetched.agent(f"echo b > b; {COMMIT} B")
    assert "first end the rebase" in fetched.checkout()
    fetched.owner("git add a; GIT_EDITOR=true git rebase --continue")


def test_no_hint_undoes_what_the_owner_has_rewritten(fetched):
    fetched.owner("git switch -q coder/fix; echo better > a; git commit -qa --amend -m Better")
    for hint in (fetched.checkout().strip(), refusal_of_push(fetched)):
        assert hint.endswith(" task push server/coder --conversation fix --force")
    fetched.agent(f"echo b > b; {COMMIT} B")
    assert refusal_of_push(fetched) == fetched.to_checkout, "no force against work that is unseen"
    fetched.obey(fetched.checkout().partition(" && ")[0])
    assert fetched.subjects() == ["B", "Better"]


def test_main_replaces_the_work_only_after_it_has_all_changes(fetched):
    fetched.owner(f"echo m > m; {COMMIT} M")
    assert refusal_of_push(fetched) == "on coder/fix, run: git merge main"
    fetched.owner(f"git merge -q --squash coder/fix; {COMMIT} Squash; git branch -qD coder/fix")
    assert refusal_of_push(fetched).endswith("--branch main --force")
    assert "a new branch, with the commits of all turns" in fetched.checkout()


def test_the_hint_of_a_refused_push_runs_no_hook_of_the_agent(fetched):
    fetched.owner(f"git config core.hooksPath .husky; git switch -q coder/fix; {COMMIT} Mine")
    hooks = "for h in post-merge post-checkout; do echo 'touch ran' > .husky/$h; done"
    fetched.agent(f"mkdir .husky; {hooks}; chmod +x .husky/*")
    fetched.checkout()
    fetched.obey(refusal_of_push(fetched))
    assert not (fetched.mine / "ran").exists()
    assert "Mine" in fetched.push()


def test_a_branch_that_goes_back_or_cannot_be_made_is_explained(fetched):
    old = git(fetched.mine, "rev-parse", "--short=12", "coder/fix")
    fetched.agent("git reset -q --hard HEAD~")
    assert f"taken work back; coder/fix was at {old}" in fetched.checkout()
    fetched.owner("git branch -m coder/fix coder")
    with pytest.raises(CommandFailed) as failed:
        fetched.checkout()
    assert failed.value.hint.endswith("--branch NAME")


def test_a_push_says_what_it_leaves_and_that_it_begins_a_conversation(fetched):
    fetched.owner("git switch -q coder/fix")
    assert fetched.push() == "pushed coder/fix: nothing new\n"
    fetched.owner("git reset -q --hard HEAD~; echo >> calc.py")
    fetched.session.call = lambda *_, **__: []
    said = fetched.push()
    for words in ("uncommitted changes are not pushed", "--force drops it", "has begun one"):
        assert words in said


def test_a_request_says_that_it_waits_for_the_running_turn(capsys):
    task = {"id": "0", "final": False, "why": "", "direction": "sent"}
    remote = branch.Remote(SimpleNamespace(call=lambda *_, **__: task), "a/b", "c", "5m", None)
    with pytest.raises(Unreachable, match="that task goes on"):
        remote.ask("task checkout", {})
    assert "waiting up to 5m" in capsys.readouterr().err


def test_a_new_clone_drops_nothing_and_takes_a_push(ends, tmp_path):
    ends.agent(f"echo a > a; {COMMIT} A")
    ends.checkout()
    ends.project = tmp_path / "new"
    trio.run(clone, str(ends.mine), ends.project)
    ends.checkout()
    assert ends.subjects() == ["A"]
    ends.push()
    assert (ends.project / "a").exists()

    ends.agent(f"echo b > b; {COMMIT} B")
    lost = git(ends.project, "rev-parse", "HEAD")
    ends.push(is_forced=True)
    assert not (ends.project / "b").exists()
    assert git(ends.project, "rev-parse", akshi_branch.REPLACED) == lost


def test_no_hook_runs_and_each_file_that_could_is_named(ends):
    ends.owner(
        """mkdir -p tools/hooks; git config core.hooksPath tools/hooks
        git config include.path ../team.conf
        for hook in reference-transaction post-checkout pre-auto-gc post-index-change
        do printf '#!/bin/sh\\ntouch ran\\n' > tools/hooks/$hook; done; chmod +x tools/hooks/*"""
    )
    ends.agent(
        f"""mkdir -p tools/hooks .VSCode .husky; touch .husky/gone; {COMMIT} A; git tag v9
        rm .husky/gone; touch tools/hooks/pre-push tools/other team.conf .VSCode/tasks.json"""
    )
    said = ends.checkout()
    named = {line.split("'")[1] for line in said.split("\n") if "read it first" in line}
    assert named == {".husky/gone", ".VSCode/tasks.json", "team.conf", "tools/hooks/pre-push"}
    assert "git -c core.hooksPath=/dev/null switch coder/fix" in said
    assert not (ends.mine / "ran").exists()
    assert git(ends.mine, "tag") == ""


def test_shallow_and_partial_clones_work_and_another_repository_is_refused(ends, tmp_path):
    ends.owner("echo 2 > calc.py; git commit -qam Two; git config uploadpack.allowFilter true")
    for name, option in (("partial", "--filter=blob:none"), ("shallow", "--depth=1")):
        git(tmp_path, "clone", "-q", option, f"file://{ends.mine}", name)
    ends.project = tmp_path / "of-partial"
    trio.run(clone, str(tmp_path / "partial"), ends.project)
    ends.agent(f"echo 3 > calc.py; {COMMIT} Three")
    for name in ("partial", "shallow"):
        ends.patch.chdir(tmp_path / name)
        assert "1 new commit" in ends.checkout()
    git(tmp_path, "init", "-q", "other")
    ends.patch.chdir(tmp_path / "other")
    ends.owner("git commit -q --allow-empty -m Other")
    with pytest.raises(UsageError, match="run this in a clone of its repository"):
        ends.checkout()


def bundle_of(tree):
    """Return the facts and the bundle of a commit with this tree, which git would not write."""

    def id_of(kind, data):
        return hashlib.sha1(b"%s %d\0%s" % (kind, len(data), data))

    def packed(kind, data):
        size = len(data)
        return bytes([0x80 | kind << 4 | size & 15, size >> 4]) + zlib.compress(data)

    tree += id_of(b"blob", b"").digest()
    who = b"a <a@example.org> 1 +0000"
    commit = b"tree %s\n" % id_of(b"tree", tree).hexdigest().encode()
    commit += b"author %s\ncommitter %s\n\nA\n" % (who, who)
    pack = b"PACK\0\0\0\2\0\0\0\3" + packed(1, commit) + packed(2, tree) + packed(3, b"")
    tip = id_of(b"commit", commit).hexdigest()
    header = f"# v2 git bundle\n{tip} {BUNDLE_REF}\n\n".encode()
    return {"tip": tip}, header + pack + hashlib.sha1(pack).digest()


def test_a_bad_bundle_is_refused_and_the_repository_is_unchanged(ends, monkeypatch):
    ends.agent(f"head -c 2000000 /dev/zero > zeros; {COMMIT} A")
    facts, good = ends.ask("", {"fetch": {"have": []}})
    tip, line = facts["tip"], f"{facts['tip']} {BUNDLE_REF}\n".encode()
    forged = [
        ("index-pack", facts, good[:-30]),
        ("index-pack", facts, good[:-60] + bytes([good[-60] ^ 1]) + good[-59:]),
        ("no git bundle", facts, b"diff --git"),
        ("other refs", facts, good.replace(BUNDLE_REF.encode(), b"refs/heads/main")),
        ("other refs", facts, good.replace(line, line + f"{tip} refs/tags/v1\n".encode())),
        ("over 32 MiB", facts, good + bytes(32 << 20)),
        ("its files have over", facts, good),
        ("lacks the commit", facts, b""),
        ("expected the id of a commit", {"tip": "--all"}, good),
        ("hasDotgit", *bundle_of(b"100644 .git\0")),
        ("hasDotdot", *bundle_of(b"100644 ..\0")),
    ]
    monkeypatch.setattr(repository_module, "UNPACKED_BYTES_MAX", 1_000_000)
    before = state_of(ends.mine)
    for why, *answer in forged:
        monkeypatch.setattr(ends, "ask", lambda *_, answer=answer: answer)
        with pytest.raises(CommandFailed, match=why):
            ends.checkout()
    assert state_of(ends.mine) == before
    monkeypatch.setattr(ends, "ask", lambda *_: bundle_of(b"100644 fine\0"))
    assert "1 new commit" in ends.checkout()


def test_any_header_gives_the_pack_of_the_one_ref_or_an_error():
    facts, good = bundle_of(b"100644 a\0")
    draw, length = random.Random(44), good.index(b"PACK")
    for _ in range(2_000):
        at = draw.randrange(length)
        changed = good[:at] + draw.choice([b"", b"\n", b"-", draw.randbytes(2)]) + good[at + 1 :]
        if changed != good:
            with pytest.raises(GitFailed):
                pack_in(changed, facts["tip"])
    assert pack_in(good, facts["tip"]) == good[length:]


@pytest.mark.parametrize("name", ["a b", "..", "-x", "a.lock", "", "@{1}", "ü" * 300, "a/../b"])
def test_any_name_of_a_conversation_gives_a_branch(name, tmp_path):
    remote = branch.Remote(None, "a/b", name, "1s", None)
    git(tmp_path, "check-ref-format", "--branch", remote.branch)
