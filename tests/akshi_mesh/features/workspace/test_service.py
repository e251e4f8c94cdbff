"""Creating, expiring, evicting and removing workspaces, with real git and without a node."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.features.workspace import service as module
from akshi_mesh.features.workspace.service import WorkspaceService
from akshi_mesh.features.workspace.store import WorkspaceStore
from akshi_mesh.process import machine_clock
from sandbox.agent_spec import AgentSpec
from sandbox.agents.labelling import LabelTracker
from sandbox.errors import PortRefused
from sandbox.rules.labels import CLEAN, Label, LabelRules
from sync.clock import DAY_MS
from sync.tasks.rows import ReceivedTask
from tests.coding import git, repository, state_of
from tests.promises.world import node
from tests.sandbox.fakes import task

pytestmark = pytest.mark.slow("processes")


class Server:
    def __init__(self, at):
        self.shop, self.root, self.now_ms, self.ended = repository(at / "shop"), at / "all", 0, []
        program = {"tier": 2, "command": ("coder",), "protocol": "acp", "keep_days": 2}
        self.spec = AgentSpec("coder", "", workspace=str(self.shop), **program)
        self.rows = {}
        self.service = WorkspaceService(
            WorkspaceStore(self.root),
            agents=lambda: {"coder": self.spec},
            name_of=lambda _: "laptop",
            now_ms=lambda: self.now_ms,
            received=SimpleNamespace(get=self.rows.get, number_of=lambda _: 0),
            end_program=self.end_program,
        )

    async def end_program(self, directory):
        self.ended.append(directory)

    def open(self, name, peer=bytes(32)):
        run = task(len(self.rows) + 1)
        self.rows[run.id] = ReceivedTask(run.id, peer, "coder", None, name, b"", 0, 0, "", "")
        return self.service.open(run, self.spec)

    async def use(self, name, **more):
        async with self.open(name, **more) as workspace:
            return workspace.directory

    async def names(self):
        return sorted(
            workspace.conversation[:4] for workspace in await self.service.listed(None, 0)
        )


@pytest.fixture
def server(tmp_path):
    return Server(tmp_path)


async def test_clone_contains_only_commits_of_current_branch(server, tmp_path, monkeypatch):
    git(server.shop, "checkout", "-qb", "private")
    git(server.shop, "add", ".env")
    git(server.shop, "commit", "-qm", "Keys")
    hidden = git(server.shop, "rev-parse", "HEAD:.env")
    git(server.shop, "checkout", "-q", "main")
    (tmp_path / "hooks").mkdir()
    (tmp_path / "hooks/post-checkout").write_text(f"#!/bin/sh\ntouch {tmp_path}/ran\n")
    (tmp_path / "hooks/post-checkout").chmod(0o755)
    (tmp_path / ".gitconfig").write_text(f"[core]\nhooksPath = {tmp_path}/hooks\n")
    monkeypatch.setenv("HOME", str(tmp_path))
    before = state_of(server.shop)

    project = await server.use("fix") / "project"
    assert hidden not in git(project, "cat-file", "--batch-all-objects", "--batch-check")
    files = [path for path in project.rglob("*") if path.is_file()]
    assert not any(str(server.shop).encode() in path.read_bytes() for path in files)
    assert not (tmp_path / "ran").exists()
    assert state_of(server.shop) == before


@pytest.mark.parametrize(("words", "why"), [(("init", "-q"), "no commit yet"), ((), "not exist")])
async def test_failed_clone_reports_reason_and_leaves_nothing(server, tmp_path, words, why):
    (empty := tmp_path / "empty").mkdir()
    if words:
        git(empty, *words)
    server.spec = replace(server.spec, workspace=str(empty))
    with pytest.raises(PortRefused, match=why) as refused:
        await server.use("fix")
    assert str(tmp_path) not in refused.value.why, "another node reads it"
    await server.service.sweep()
    assert [path.name for path in server.root.rglob("*")] == [".trash"]


async def test_a_workspace_expires_after_its_last_task_and_never_during_one(server):
    old = await server.use("old")
    await server.use("used")
    server.now_ms = DAY_MS
    await server.use("used")
    async with server.open("busy"):
        server.now_ms, server.ended = 2 * DAY_MS, []
        await server.service.sweep()
        assert (await server.names(), server.ended) == (["busy", "used"], [old])
        server.now_ms = 9 * DAY_MS
        await server.service.sweep()
    await server.service.sweep()
    assert await server.names() == ["busy"]


async def test_single_task_workspaces_are_evicted_but_conversations_are_not(server, monkeypatch):
    monkeypatch.setattr(module, "WORKSPACES_MAX", 2)
    for name in ("a", None, "b"):
        await server.use(name)
    with pytest.raises(PortRefused, match="coder has 2 workspaces"):
        await server.use("c")
    await server.use("a")
    assert await server.names() == ["a", "b"]


async def test_remove_deletes_only_named_idle_workspace(server):
    ours, theirs = await server.use("fix"), await server.use("fix", peer=bytes(31) + b"a")
    remove = server.service.remove
    for which, agent, error in (
        (None, None, BadRequest),
        ("fix", None, BadRequest),
        ("", None, NotFound),
        ("../..", None, NotFound),
        (None, "..", NotFound),
    ):
        with pytest.raises(error):
            await remove(which, agent)
    async with server.open("fix"):
        with pytest.raises(Denied):
            await remove(None, "coder")
        await remove(theirs.name[:8], None)
    assert (ours.exists(), theirs.exists()) == (True, False)
    assert (await server.service.listed("coder", 60))[0].size_bytes > 0


async def test_conversation_is_refused_after_repository_changes(server, tmp_path):
    await server.use("fix")
    server.spec = replace(server.spec, workspace=str(repository(tmp_path / "public")))
    with pytest.raises(PortRefused, match="a clone of another repository"):
        await server.use("fix")


async def test_workspace_label_carries_over_to_next_task(server):
    rules = LabelRules(trusted=("files:/shop",), public=("files:/shop",))
    spec = replace(server.spec, labels=rules)
    nothing = dict.fromkeys(("follow", "of_task", "keep"), lambda *_: None)
    port = SimpleNamespace(sender=lambda _: "", **nothing)

    async def label_after(read, name="fix"):
        async with server.open(name) as workspace:
            tracker = LabelTracker(task(1), port, lambda: spec)
            tracker.join_workspace(workspace)
            tracker.grow(read, "a call")
            tracker.save()
            return tracker.label

    mail = Label.unknown("mcp:mail")
    assert await label_after(CLEAN) == CLEAN
    await label_after(mail)
    assert (await label_after(CLEAN), await label_after(CLEAN, "other")) == (mail, CLEAN)
    async with server.open("other") as workspace:
        workspace.keep_label(None)  # as a task without a label does
    assert (await label_after(CLEAN, "other")).private


def test_the_commands_work_while_the_node_is_stopped(tmp_path):
    stopped = node(tmp_path, "server")
    directory = stopped.home / "workspaces" / "removed-agent" / ("ab" * 10)
    (directory / "project").mkdir(parents=True)
    assert stopped.must("workspace", "list").out.startswith("abababab  removed-agent")
    (removed,) = stopped.must("workspace", "remove", "abab", "--json").objects
    assert (removed["id"], directory.exists()) == (directory.name, False)


async def test_copy_files_are_copied_into_clone_and_git_ignored(server):
    (server.shop / "api").mkdir()
    (server.shop / "api/[a] b").symlink_to("../.env")
    server.spec = replace(server.spec, copy_files=(".env", "api/[a] b"))
    project = await server.use("fix") / "project"
    assert (project / "api/[a] b").read_text() == "TOKEN=of-the-owner\n"
    assert git(project, "status", "--short") == ""


@pytest.mark.parametrize(
    ("name", "why"), [("gone", "missing"), ("link", "leads out"), ("committed/key", "symlink")]
)
async def test_a_missing_file_or_a_link_out_of_the_repository_is_refused(
    server, tmp_path, name, why
):
    (tmp_path / "key").write_text("private")
    (server.shop / "link").symlink_to(tmp_path / "key")
    (server.shop / "committed").symlink_to(tmp_path)
    git(server.shop, "add", "committed")
    git(server.shop, "commit", "-qm", "Link")
    server.spec = replace(server.spec, copy_files=(name,))
    with pytest.raises(PortRefused, match=why):
        await server.use("fix")


async def test_workspace_survives_boots_with_an_old_and_a_future_date(server, monkeypatch):
    for server.now_ms in (30 * DAY_MS, 0):
        await server.use("kept")
    server.now_ms = 930 * DAY_MS
    monkeypatch.setattr(machine_clock, "settled_ms", lambda: machine_clock.wall_ms() - 900 * DAY_MS)
    await server.service.sweep()
    assert await server.names() == ["kept"]


async def test_workspace_created_under_an_old_date_survives_the_correction(server):
    server.service.last_run_ms = 30 * DAY_MS
    await server.use("kept")
    server.now_ms = 31 * DAY_MS
    await server.service.sweep()
    assert await server.names() == ["kept"]
