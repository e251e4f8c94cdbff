"""How task results, handshake timestamps and trust changes behave while disk writes fail."""

from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from akshi_mesh.features.agents.running.attempts import Attempts
from akshi_mesh.features.trust.manager import TrustManager
from akshi_mesh.router import CommitWindow
from akshi_mesh.transport.authenticator import HandshakeTimestamps
from akshi_mesh.transport.errors import DialFailed
from identity.files import create_node_key
from sandbox import ports
from sandbox.agents.databases import Databases
from sandbox.runtimes.wasm.zygote import Zygote
from sync.errors import StoreFull
from sync.messages import ENVELOPE
from sync.tasks.events import StartAttempt
from sync.tasks.messages import Completed
from sync.tasks.running import Recordings, RunningTasks
from tests.akshi_mesh.features.secrets.world import World, new_home
from tests.faults.engine_node import ALICE, BOB, NOW, Node, offer

FINISHED = "SELECT count(*) FROM tasks_received WHERE finished_ms IS NOT NULL"


class OneAgent:
    """A supervisor whose agent either responds or fails for as long as the disk does."""

    def __init__(self, node: Node, *, fails_with_the_disk: bool = False) -> None:
        self._node = node
        self._fails = fails_with_the_disk
        self.runs = 0

    def storing(self, _agent: str, _task_id: bytes) -> nullcontext[None]:
        return nullcontext()

    async def run_task(self, task: ports.TaskRun, *, is_begun: bool) -> ports.Outcome:
        self.runs += 1
        await trio.sleep(0.1)
        if self._fails:
            try:
                self._node.mesh.touch()
            except StoreFull:
                return ports.AttemptFailed("guest-error", "unavailable")
        return ports.AttemptCompleted('[{"text":"done"}]')

    def cancel(self, task_id: bytes) -> bool:
        return False


@pytest.fixture
def node(tmp_path: Path) -> Node:
    node = Node(tmp_path / "node.db", BOB)
    node.mesh.link_up(ALICE.public_key)
    node.mesh.message(ALICE.public_key, ENVELOPE, offer())
    return node


def attempt_of(node: Node) -> StartAttempt:
    (task_id,) = node.heard.started
    return StartAttempt(task_id, "echo", ALICE.public_key, (), "{}", NOW.wall_ms + 60_000)


@pytest.mark.parametrize("is_busy", [False, True])
@pytest.mark.parametrize("fails_with_the_disk", [False, True])
async def test_finished_attempt_is_retried_until_disk_accepts_it(
    node: Node,
    tmp_path: Path,
    autojump_clock: trio.testing.MockClock,
    fails_with_the_disk: bool,
    is_busy: bool,
) -> None:
    agent = OneAgent(node, fails_with_the_disk=fails_with_the_disk)
    databases, traces = (
        Databases(tmp_path / "agents", Zygote()),
        Recordings(node.database, are_kept=False),
    )
    known, window = (
        World(new_home(tmp_path)).known,
        CommitWindow(node.mesh, is_busy=lambda: is_busy),
    )
    attempts = Attempts(
        node.mesh,
        agent,  # type: ignore[arg-type]
        databases,
        traces,
        RunningTasks(node.database),
        clock=lambda: NOW,
        secrets=known,
        commit=window.commit,
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(window.run)
        await nursery.start(attempts.run)
        node.database.is_full = True
        attempts.start(attempt_of(node))
        attempts.start(attempt_of(node))  # as the engine does when it restarts the task
        await trio.sleep(10.0)
        assert node.database.value(FINISHED) == 0
        node.database.is_full = False
        await trio.sleep(3.0)
        assert node.database.value(FINISHED) == 1
        nursery.cancel_scope.cancel()
    assert agent.runs == (2 if fails_with_the_disk else 1)
    node.database.close()


async def test_task_cancelled_before_dispatch_never_runs(
    node: Node, tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    agent = OneAgent(node)
    attempts = Attempts(
        node.mesh,
        agent,  # type: ignore[arg-type]
        Databases(tmp_path / "agents", Zygote()),
        Recordings(node.database, are_kept=False),
        RunningTasks(node.database),
        clock=lambda: NOW,
        secrets=World(new_home(tmp_path)).known,
        commit=CommitWindow(node.mesh, is_busy=bool).commit,
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(attempts.run)
        attempt = attempt_of(node)
        attempts.start(attempt)
        attempts.cancel(attempt.task_id)
        await trio.sleep(1.0)
        nursery.cancel_scope.cancel()
    assert agent.runs == 0
    assert node.database.value(FINISHED) == 1
    node.database.close()


class Broken(OneAgent):
    """A node service that raises during this task, at the point named by `breaks`."""

    def __init__(self, node: Node, breaks: str) -> None:
        self._agent, self._breaks = OneAgent(node), breaks

    async def run_task(self, task: ports.TaskRun, *, is_begun: bool) -> ports.Outcome:
        assert self._breaks != "the run", "a token"
        return await self._agent.run_task(task, is_begun=is_begun)

    def cleaned_for_others(self, text: str) -> str:
        assert self._breaks != "the end" or "done" not in text, "a token"
        return text


@pytest.mark.parametrize("breaks", ["the run", "the end"])
async def test_service_exception_fails_task_but_not_node(
    node: Node, tmp_path: Path, autojump_clock: trio.testing.MockClock, breaks: str
) -> None:
    broken = Broken(node, breaks)
    attempts = Attempts(
        node.mesh,
        broken,  # type: ignore[arg-type]
        Databases(tmp_path / "agents", Zygote()),
        Recordings(node.database, are_kept=False),
        RunningTasks(node.database),
        clock=lambda: NOW,
        secrets=broken,  # type: ignore[arg-type]
        commit=CommitWindow(node.mesh, is_busy=bool).commit,
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(attempts.run)
        attempts.start(attempt_of(node))
        await trio.sleep(5.0)
        nursery.cancel_scope.cancel()
    assert node.database.value(FINISHED) == 1
    node.database.close()


class HostileFile(Databases):
    """A database process that reports arbitrary results for finished tasks."""

    rows: dict[bytes, bytes]
    liar: str

    def agents(self) -> list[str]:
        return ["echo", "other"]

    async def ended(self, agent: str) -> dict[bytes, bytes]:
        return self.rows if agent == self.liar else {}

    async def forget(self, agent: str, task_ids: object) -> None:
        pass


@pytest.mark.parametrize(("liar", "finished"), [("echo", 1), ("other", 0)])
async def test_database_process_can_finish_only_its_own_agents_tasks(
    node: Node, tmp_path: Path, liar: str, finished: int
) -> None:
    """A guest may have compromised SQLite, so the process is trusted only about its own agent."""
    (task_id,) = node.heard.started
    databases = HostileFile(tmp_path / "agents", Zygote())
    databases.rows, databases.liar = {task_id: b"\xff[[[", b"?" * 32: b""}, liar
    traces, known = Recordings(node.database, are_kept=False), World(new_home(tmp_path)).known
    attempts = Attempts(
        node.mesh,
        OneAgent(node),  # type: ignore[arg-type]
        databases,
        traces,
        RunningTasks(node.database),
        clock=lambda: NOW,
        secrets=known,
        commit=CommitWindow(node.mesh, is_busy=bool).commit,
    )
    node.mesh.tasks.receiver._running.clear()  # as after startup, when agents are not ready yet
    async with trio.open_nursery() as nursery:
        await nursery.start(attempts.run)
        assert node.database.value(FINISHED) == finished
        nursery.cancel_scope.cancel()
    node.database.close()


class KeptRows(HostileFile):
    """A database in which every task has written, and which keeps the results."""

    async def commit(self, task_id: bytes, result: bytes) -> None:
        self.rows[task_id] = result


@pytest.mark.parametrize("is_recovered", [False, True])
async def test_agent_database_stores_unredacted_result(
    node: Node,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    autojump_clock: trio.testing.MockClock,
    is_recovered: bool,
) -> None:
    """Otherwise, the row's size would tell the agent whether its result starts like a secret."""
    attempt, answer = attempt_of(node), b'[{"text":"done"}]'
    databases = KeptRows(tmp_path / "agents", Zygote())
    databases.rows, databases.liar = {attempt.task_id: answer} if is_recovered else {}, "echo"
    monkeypatch.setattr(databases, "has_written", {attempt.task_id}.__contains__)
    monkeypatch.setattr(Attempts, "_is_from_owner", lambda *_: True)
    if is_recovered:
        # As after startup, when agents are not ready yet.
        node.mesh.tasks.receiver._running.clear()
    handle, ends = node.mesh.tasks.handle, []

    def note_end(event: Any, now: Any) -> Any:
        ends.append(event.outcome)
        return handle(event, now)

    monkeypatch.setattr(node.mesh.tasks, "handle", note_end)
    secrets: Any = SimpleNamespace(
        cleaned=lambda text: text.replace("don", "[redacted]"), cleaned_for_others=str
    )
    attempts = Attempts(
        node.mesh,
        OneAgent(node),  # type: ignore[arg-type]
        databases,
        Recordings(node.database, are_kept=False),
        RunningTasks(node.database),
        clock=lambda: NOW,
        secrets=secrets,
        commit=CommitWindow(node.mesh, is_busy=bool).commit,
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(attempts.run)
        if not is_recovered:
            attempts.start(attempt)
            await trio.sleep(1.0)
        nursery.cancel_scope.cancel()
    node.database.close()
    assert databases.rows == {attempt.task_id: answer}
    assert ends == [Completed('[{"text":"[redacted]e"}]')]


def test_handshake_timestamps_are_stored_before_use(node: Node) -> None:
    timestamps = HandshakeTimestamps(node.database, clock_us=lambda: 1_000)
    node.database.is_full = True
    with pytest.raises(DialFailed) as unsaved:
        timestamps.next_timestamp(ALICE.public_key, above=0)
    assert unsaved.value.hint == StoreFull.hint
    assert not timestamps.accept(ALICE.public_key, 5)
    node.database.is_full = False
    assert timestamps.next_timestamp(ALICE.public_key, above=0) == 1_000
    assert timestamps.accept(ALICE.public_key, 5)
    node.database.close()


def test_failed_trust_write_leaves_trust_unchanged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_node_key(tmp_path / "home")
    book = TrustManager(tmp_path / "home", now_ms=lambda: NOW.wall_ms)
    heard: list[object] = []
    book.listen(lambda before, after: heard.append(after))

    def full(home: Path, store: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("akshi_mesh.features.trust.trust_file.save_trust", full)
    with pytest.raises(StoreFull, match="no space left"):
        book.replace(book.store.add(ALICE.public_key))
    assert book.lookup(ALICE.public_key) is None
    assert heard == []
