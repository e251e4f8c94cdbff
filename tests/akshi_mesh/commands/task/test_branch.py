"""`task checkout` and `task push` with real git at both ends, and no node between them."""

import hashlib
import os
import random
import subprocess
import sys
import zlib
from contextlib import suppress
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.cli import output
from akshi_mesh.commands.task import branch, bundle_limits, quarantine
from akshi_mesh.commands.task import repository as repository_module
from akshi_mesh.errors import CommandFailed, Refused, Unreachable, UsageError
from akshi_mesh.features.workspace.clone import clone
from sandbox.runtimes.native.in_jail.acp import akshi_git
from sandbox.runtimes.native.in_jail.acp.akshi_git import BUNDLE_REF, GitFailed, pack_in
from tests.coding import ALONE, git, in_jail, repository, state_of

pytestmark = pytest.mark.slow("extended")

akshi_branch = in_jail("akshi_branch")
COMMIT = "git add -A 2>/dev/null && git commit -qm"
TRACKING = "akshi/server/coder/fix"
# Per process: enough for Python and its 128 MiB buffer for the output of git.
ADDRESS_SPACE_BYTES = 512 << 20
CAPPED_CHECKOUT = f"""
import resource, sys
from types import SimpleNamespace
from akshi_mesh.errors import CommandFailed
from akshi_mesh.commands.task import branch

if sys.platform == "linux":  # macOS does not support this limit
    resource.setrlimit(resource.RLIMIT_AS, ({ADDRESS_SPACE_BYTES}, {ADDRESS_SPACE_BYTES}))
session = SimpleNamespace(call=lambda *_, **__: [1])
remote = branch.Remote(session, "server/coder", "fix", "5m", None)
remote.ask = lambda *_: (dict(tip=sys.argv[1]), sys.stdin.buffer.read())
try:
    branch.checkout(session, remote, None)
except CommandFailed as failure:
    print(failure)
"""


class RepositoryPair(branch.Remote):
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

    def turn(self, script, message):
        self.as_agent(lambda: akshi_branch.record_turn(self.project, None))
        self.agent(script)
        self.as_agent(lambda: akshi_branch.record_turn(self.project, message))

    def publish(self):
        """Check out, and fail unless the branch was fast-forwarded."""
        said = self.checkout()
        git(self.mine, "push", "-q", ".", "coder/fix:published")
        assert len(set(git(self.mine, "rev-parse", "published", TRACKING).split())) == 1
        return said

    def owner(self, script):
        subprocess.run(["sh", "-ec", script], check=True)

    def ask(self, _text, request, bundle=b""):
        done = self.as_agent(lambda: akshi_branch.answer_request(self.project, request, bundle))
        self.bundles.append(bundle or done[2])
        return done[1:]

    def checkout(self):
        branch.checkout(self.session, self, None)
        return "".join(self.capsys.readouterr())

    def capped_refusal(self, facts, bundle):
        """Return why a checkout refuses `bundle`, with a memory cap on Python and on git.

        Git also fails when it reaches the cap, so callers must check the reason.
        """
        before = state_of(self.mine)
        argv = [sys.executable, "-c", CAPPED_CHECKOUT, facts["tip"]]
        # Otherwise glibc reserves 64 MiB of address space for each thread.
        environment = os.environ | {"MALLOC_ARENA_MAX": "1"}
        why = subprocess.check_output(argv, input=bundle, env=environment).decode()
        assert state_of(self.mine) == before
        return why

    def push(self, *, is_forced=False):
        branch.push(self.session, self, None, is_forced=is_forced)
        return "".join(self.capsys.readouterr())

    def obey(self, said):
        """Run the git command at the end of a hint."""
        self.owner("git " + said.strip().rpartition(": git ")[2] + " >/dev/null 2>&1")

    def files(self):
        return set(git(self.mine, "ls-tree", "-r", "--name-only", TRACKING).split("\n"))

    def subjects(self, name="coder/fix"):
        return git(self.mine, "log", "--format=%s", name).split("\n")[:-1]


@pytest.fixture
def ends(tmp_path, monkeypatch, capsys):
    return RepositoryPair(tmp_path, monkeypatch, capsys)


def test_checkout_flattens_nested_repositories_and_lists_omitted_content(ends):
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


def test_oversized_file_is_skipped_without_losing_other_changes(ends, monkeypatch):
    for module in (akshi_git, akshi_branch):
        monkeypatch.setattr(module, "BUNDLE_BYTES_MAX", 50_000)
    ends.agent(f"echo a > a; {COMMIT} A; head -c 60000 /dev/urandom > large; echo b > b")
    assert "too large: large." in ends.checkout()
    assert ends.subjects() == ["Uncommitted changes", "A"]
    ends.owner("git switch -q coder/fix; echo c > c; git add c; git commit -qm C; git switch -q -")
    ends.push()
    assert {"c", "large"} <= {path.name for path in ends.project.iterdir()}
    ends.agent(f"{COMMIT} Large; rm large; echo d > d; {COMMIT} Small")
    assert "one commit has all changes" in ends.checkout()
    assert ends.subjects()[:2] == ["Changes of the conversation", "C"]
    assert {"a", "b", "c", "d"} <= ends.files()


def test_the_branch_follows_the_agent_and_keeps_the_owners_commits(ends):
    ends.agent("head -c 9000 /dev/urandom > noise; git add noise; git commit -qm A; echo 1 > a")
    assert "coder/fix: 2 new commits" in ends.checkout()
    assert ends.checkout() == "coder/fix: nothing new\n"
    ends.agent("git commit -q --amend -m B; echo 2 > a")
    assert "the agent replaced work" in ends.checkout()
    assert ends.subjects("coder/fix^2") == ["Uncommitted changes", "B"]
    assert ends.subjects("coder/fix^") == ["Uncommitted changes", "A"]

    ends.owner("git switch -q coder/fix; echo o > o; git add o; git commit -qm Mine")
    assert " task push server/coder --conversation fix" in ends.checkout()
    ends.agent("echo 3 > a")
    with pytest.raises(Refused, match="has work that is not on coder/fix"):
        ends.push()
    assert not (ends.project / "o").exists()
    said = ends.checkout()
    assert len(ends.bundles[-1]) < 1_000, "only what the owner lacks"
    assert ends.subjects()[0] == "Mine"
    ends.obey(said)
    assert " Mine\n" in ends.push()
    assert git(ends.project, "rev-parse", "HEAD") == git(ends.mine, "rev-parse", "HEAD")
    assert git(ends.project, "status", "--short") == ""
    news = akshi_branch.take_news(ends.project)
    assert "with: Mine" in news
    assert "Changed files: o." in news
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
    assert "2 commits that the agent's workspace is missing" in ends.checkout()
    assert "Mine" in ends.subjects()


def refusal_of_push(ends):
    with pytest.raises(Refused) as refused:
        ends.push()
    return refused.value.hint


@pytest.fixture
def fetched(ends):
    """Return the two repositories after one turn, with its commit A on the branch."""
    ends.agent(f"echo a > a; {COMMIT} A")
    ends.checkout()
    return ends


def test_checkout_hint_updates_branch_in_other_worktree_not_main(fetched):
    fetched.owner("git worktree add -q '../a tree' coder/fix")
    fetched.agent(f"echo b > b; {COMMIT} B")
    fetched.obey(fetched.checkout())
    assert (fetched.subjects(), fetched.subjects("main")) == (["B", "A"], [])


def test_checkout_leaves_branch_alone_during_rebase(fetched):
    fetched.owner(f"echo m > a; {COMMIT} M; ! git rebase main coder/fix >/dev/null 2>&1")
    fetched.agent(f"echo b > b; {COMMIT} B")
    assert "first finish rebasing" in fetched.checkout()
    fetched.owner("git add a; GIT_EDITOR=true git rebase --continue")


def test_hints_preserve_history_rewritten_by_owner(fetched):
    fetched.owner("git switch -q coder/fix; echo better > a; git commit -qa --amend -m Better")
    for hint in (fetched.checkout().strip(), refusal_of_push(fetched)):
        assert hint.endswith(" task push server/coder --conversation fix --force")
    fetched.agent(f"echo b > b; {COMMIT} B")
    assert refusal_of_push(fetched) == fetched.to_checkout, "no force against work that is unseen"
    fetched.obey(fetched.checkout().partition(" && ")[0])
    assert fetched.subjects() == ["B", "Better"]


def test_push_of_main_hints_force_only_once_it_has_all_changes(fetched):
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


def test_checkout_explains_dropped_commit_and_branch_name_conflict(fetched):
    old = git(fetched.mine, "rev-parse", "--short=12", "coder/fix")
    fetched.agent("git reset -q --hard HEAD~")
    assert f"it remains in commit {old}" in fetched.checkout()
    fetched.owner("git branch -m coder/fix coder")
    with pytest.raises(CommandFailed) as failed:
        fetched.checkout()
    assert failed.value.hint.endswith("--branch NAME")


def test_push_reports_unpushed_changes_and_new_conversation(fetched):
    fetched.owner("git switch -q coder/fix")
    assert fetched.push() == "pushed coder/fix: nothing new\n"
    fetched.owner("git reset -q --hard HEAD~; echo >> calc.py")
    fetched.session.call = lambda *_, **__: []
    said = fetched.push()
    for words in ("uncommitted changes are not pushed", "--force drops it", "this push started it"):
        assert words in said


def test_git_request_reports_waiting_for_running_turn(capsys):
    task = {"id": "0", "final": False, "why": "", "direction": "sent"}
    remote = branch.Remote(SimpleNamespace(call=lambda *_, **__: task), "a/b", "c", "5m", None)
    with pytest.raises(Unreachable, match="has to finish first"):
        remote.ask("task checkout", {})
    assert "waiting up to 5m" in capsys.readouterr().err


def test_new_workspace_keeps_branch_and_accepts_push(ends, tmp_path):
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


def test_checkout_runs_no_hooks_and_lists_executable_config_files(ends):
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
    """Return the metadata and bundle of a commit with this tree, which git would not write."""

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
        ("corrupt", facts, good[:-30]),
        ("index-pack", facts, good[:-5]),
        ("corrupt", facts, good[:-60] + bytes([good[-60] ^ 1]) + good[-59:]),
        ("not a git bundle", facts, b"diff --git"),
        ("other refs", facts, good.replace(BUNDLE_REF.encode(), b"refs/heads/main")),
        ("other refs", facts, good.replace(line, line + f"{tip} refs/tags/v1\n".encode())),
        ("exceeds 32 MiB", facts, good + bytes(32 << 20)),
        ("does not contain commit", facts, b""),
        ("expected a commit id", {"tip": "--all"}, good),
        ("hasDotgit", *bundle_of(b"100644 .git\0")),
        ("hasDotdot", *bundle_of(b"100644 ..\0")),
    ]
    for why, *answer in forged:
        assert why in ends.capped_refusal(*answer)
    monkeypatch.setattr(ends, "ask", lambda *_: bundle_of(b"100644 fine\0"))
    assert "1 new commit" in ends.checkout()


def test_pack_in_rejects_any_mutated_bundle_header():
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
def test_any_conversation_name_yields_valid_branch_name(name, tmp_path):
    remote = branch.Remote(None, "a/b", name, "1s", None)
    git(tmp_path, "check-ref-format", "--branch", remote.branch)


def test_each_turn_is_a_commit_and_the_branch_only_grows(ends):
    ends.agent("echo 0 > a")  # as under 0.4, or in a turn that was killed
    ends.publish()
    ends.turn("echo 1 > a", "Set\0it to 1\n\nPlease.")
    ends.turn("true", "Explain")
    ends.turn("echo 2 > a", "x" * 100)
    ends.publish()
    assert ends.subjects() == ["x" * 71 + "…", "Set it to 1", "Uncommitted changes"]
    assert git(ends.project, "status", "--short") == "?? a"
    for script in (f"{COMMIT} A", f"echo 3 > a; {COMMIT} B --amend", "git reset -q --hard HEAD~"):
        ends.turn(script, "Next")
        assert "replaced" not in ends.publish()
        tree = git(ends.project, "rev-parse", "HEAD^{tree}")
        assert git(ends.mine, "rev-parse", "coder/fix^{tree}") == tree
    ends.owner(f"git switch -q coder/fix; {COMMIT} Mine")
    assert "pushed coder/fix: 1 commit" in ends.push()
    assert ends.checkout() == "coder/fix: nothing new\n"


def test_branch_fast_forwards_even_without_recorded_turns(ends):
    for number, commit in enumerate(("", "", f"{COMMIT} A", f"{COMMIT} B --amend", "")):
        ends.agent(f"echo {number} > a; {commit}")
        said = ends.publish()
        assert git(ends.mine, "show", "coder/fix:a") == str(number)
        assert ("replaced work" in said) == (number in (1, 2, 3))
    assert ends.checkout() == "coder/fix: nothing new\n"


@pytest.mark.parametrize("has_branch", [True, False])
def test_a_fetched_snapshot_outlives_its_workspace(ends, tmp_path, has_branch):
    ends.agent("echo a > report.py")
    ends.checkout()
    ends.project = tmp_path / "new"
    trio.run(clone, str(ends.mine), ends.project)
    ends.turn("echo b > other.py", "Other")
    if has_branch:
        ends.owner("git switch -q coder/fix")
        ends.obey(ends.checkout())
        assert git(ends.mine, "show", "HEAD:report.py", "HEAD:other.py") == "a\nb"
    else:
        ends.owner("git branch -qD coder/fix")
        backup = ends.checkout().partition("saved it as ")[2].split()[0]
        assert git(ends.mine, "show", f"{backup}:report.py") == "a"


@pytest.mark.parametrize("options", ["blob:none --sparse", "blob:none", "tree:0"])
def test_checkout_in_partial_clone_does_not_contact_remote(ends, tmp_path, options):
    files = 'for f in a b .gitattributes .gitmodules; do echo "# $f $n" > src/$f; done'
    ends.owner(f"mkdir src; n=1; {files}; {COMMIT} One; git config uploadpack.allowFilter true")
    ends.owner(f"git clone -q --filter={options} file://{ends.mine} ../partial")
    ends.owner(f"n=2; {files}; {COMMIT} Two; git -C ../partial fetch -q")
    ends.project = tmp_path / "new"
    trio.run(clone, str(ends.mine), ends.project)
    ends.patch.chdir(partial := tmp_path / "partial")
    git(partial, "config", "remote.origin.uploadpack", f"touch {tmp_path}/asked; git-upload-pack")
    for number in "34":
        ends.turn(f"echo {number} > src/a", "Edit")
        ends.checkout()
        assert git(partial, "show", "coder/fix:src/a") == number
    tree = git(ends.project, "mktree", "--missing", stdin=b"100644 blob %s\ta" % (b"1" * 40))
    offered = offer(ends, [tree])
    ends.ask = lambda *_: offered
    with pytest.raises(CommandFailed, match="1" * 40):
        ends.checkout()
    ends.ask = lambda *_: bundle_of(b"100644 .git\0")
    with pytest.raises(CommandFailed, match="hasDotgit"):
        ends.checkout()
    ends.ask = lambda *_: ({"base": "1" * 40}, b"")
    with pytest.raises(UsageError, match="1" * 12):
        ends.checkout()
    assert not (tmp_path / "asked").exists()
    ends.owner("git fsck --no-dangling; git gc -q; git switch -q coder/fix")


def test_checkout_ignores_git_default_hash(ends):
    ends.patch.setenv("GIT_DEFAULT_HASH", "sha256")
    ends.turn("echo a > a", "A")
    assert "1 new commit" in ends.checkout()


def offer(ends, objects, *, message=b"A"):
    """Return metadata and a bundle of `objects`, plus a commit whose tree is the last object."""
    tip = git(ends.project, "commit-tree", "-p", "HEAD", objects[-1], stdin=message)
    ids = "".join(f"{name}\n" for name in (tip, *objects)).encode()
    pack = akshi_git.Git(ends.project).run("pack-objects", "--stdout", stdin=ids)
    return {"tip": tip}, f"# v2 git bundle\n{tip} {BUNDLE_REF}\n\n".encode() + pack


@pytest.mark.parametrize(("depth", "name"), [(6, "d"), (12, "d"), (5, "d" * 1_000)], ids=range(3))
def test_tree_bomb_is_rejected_without_listing_it(ends, depth, name):
    trees = [git(ends.project, "mktree")]
    for _ in range(depth):
        entries = "".join(f"040000 tree {trees[-1]}\t{name}{n}\n" for n in range(10))
        trees.append(git(ends.project, "mktree", stdin=entries.encode()))
    assert "too many paths" in ends.capped_refusal(*offer(ends, trees))


def test_deltas_are_rejected_by_their_declared_size(ends):
    facts, good = bundle_of(b"100644 a\0")
    delta = b"\x76" + bytes(20) + zlib.compress(b"\1\x80\x80\x80\x80\1")  # gives 256 MiB
    bundle = good.partition(b"PACK")[0] + b"PACK\0\0\0\2\0\0\0\5" + delta * 5
    assert "unpacks to more than 1,024 MiB" in ends.capped_refusal(facts, bundle)


def test_a_commit_above_the_allocation_limit_is_rejected(ends, monkeypatch):
    offered = offer(ends, [git(ends.project, "mktree")], message=b"A\n\n" + b"a" * (5 << 20))
    ends.ask = lambda *_: offered
    with monkeypatch.context() as patch:
        patch.setattr(quarantine, "METADATA_BYTES_MAX", 4 << 20)
        with pytest.raises(CommandFailed, match="rejected the agent's bundle"):
            ends.checkout()
    assert "1 new commit" in ends.checkout()


def test_pack_size_check_matches_git_and_survives_fuzzing(ends):
    ends.agent(f"seq 900 > a; seq 901 > b; {COMMIT} A")
    facts, bundle = ends.ask("", {"fetch": {"have": []}})
    pack = pack_in(bundle, facts["tip"])
    sizes = git(ends.project, "cat-file", "--batch-all-objects", "--batch-check=%(objectsize)")
    ends.patch.setattr(bundle_limits, "UNPACKED_BYTES_MAX", total := sum(map(int, sizes.split())))
    bundle_limits.check_pack_size(pack, id_bytes=20)
    ends.patch.setattr(bundle_limits, "UNPACKED_BYTES_MAX", total - 1)
    with pytest.raises(GitFailed, match="unpacks to"):
        bundle_limits.check_pack_size(pack, id_bytes=20)
    draw = random.Random(56)
    for _ in range(500):
        at = draw.randrange(len(pack))
        with suppress(GitFailed):
            bundle_limits.check_pack_size(pack[:at] + draw.randbytes(at % 9), id_bytes=20)
        tree = b"".join(draw.choices([b"40000 a\0", b"r", b"x", b"7 ", b"\0"], k=4))
        with suppress(GitFailed):
            assert bundle_limits.listing_bytes({b"r": tree}, [b"r"]) < 2_000


def test_a_symlinked_editor_directory_and_later_changes_to_its_target_are_named(ends):
    ends.turn("mkdir -p docs/x; echo 1 > docs/x/tasks.json; ln -s docs/x .vscode", "Link")
    assert "read it first: '.vscode'" in ends.checkout()
    ends.owner("git merge -q coder/fix")
    ends.turn("echo 2 > docs/x/tasks.json", "Edit")
    assert "read it first: 'docs/x/tasks.json'" in ends.checkout()


def test_all_changes_are_named_if_there_are_too_many_symlinks_to_follow(ends, monkeypatch):
    monkeypatch.setattr("akshi_mesh.commands.task.repository.LINKS_MAX", 1)
    ends.turn("mkdir x; echo 1 > x/tasks.json; ln -s a .envrc; ln -s x .vscode", "Link")
    ends.checkout()
    ends.owner("git merge -q coder/fix")
    ends.turn("echo 2 > x/tasks.json", "Edit")
    assert "read it first: 'x/tasks.json'" in ends.checkout()


def test_turns_replaced_by_forced_push_do_not_return(ends):
    ends.turn("echo 1 > a", "Unwanted")
    ends.checkout()
    ends.owner(f"git switch -qC coder/fix main; echo 2 > b; {COMMIT} Mine")
    ends.push(is_forced=True)
    ends.checkout()
    assert ends.subjects(TRACKING) == ["Mine"]
