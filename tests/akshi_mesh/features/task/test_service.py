"""The task service: sending, listing and watching tasks of any number and size."""

from contextlib import aclosing, nullcontext
from types import SimpleNamespace
from typing import Any, NoReturn

import pytest
import trio

from akshi_mesh.api.operation import OWNER, Caller
from akshi_mesh.features.agents.running.attempts import task_run
from akshi_mesh.features.task.service import TaskService
from akshi_mesh.router import CommitWindow
from identity.trust import CapRight
from sandbox.pacing.spans import Span, Tracer
from sync.clock import Moment
from sync.storage.database import Database
from sync.tasks.events import StartAttempt
from sync.tasks.sender import NewTask
from sync.tasks.states import TaskState
from tests.akshi_mesh.features.task.world import ME, SERVICES, UNUSED

_OPTIONS = ("context_id", "message_id", "expires_s", "scope")


async def test_slow_watcher_misses_no_step(monkeypatch: pytest.MonkeyPatch) -> None:
    """The task ends while the first step is being delivered, and no other change follows."""
    monkeypatch.setattr(TaskService, "_info", lambda _, view: view.id)
    view = {"id": bytes(32), "state": TaskState.WORKING, "progress": None, "is_ended": False}
    views = SimpleNamespace(
        get=lambda _: SimpleNamespace(step=1, updated_ms=0, **view), missed=lambda *_, **__: []
    )
    mesh: Any = SimpleNamespace(tasks=SimpleNamespace(views=views))
    others = SERVICES | {"wait_changed": lambda _: trio.sleep_forever()}
    database = Database.open(":memory:", schemas=())
    service = TaskService(database, mesh, UNUSED, UNUSED, UNUSED, did=ME, **others)
    states = []
    with trio.fail_after(60):
        async for step in service.watcher.watch(bytes(32), after=""):
            states.append(step.event["state"])
            view |= {"state": TaskState.COMPLETED, "is_ended": True}
    assert states == ["TASK_STATE_WORKING", "TASK_STATE_COMPLETED"]


async def test_api_client_is_not_presented_to_agent_as_owner() -> None:
    """An agent may tell the owner more than others, such as earlier conversations."""

    class Sent(Exception):
        """Carries the task that would have been stored."""

    def submit(order: NewTask, _: object, prefetch) -> NoReturn:
        raise Sent(task_run(StartAttempt(bytes(32), "a", ME.public_key, order.chain, "{}", 0), me))

    me = ME.public_key
    mesh: Any = SimpleNamespace(transaction=nullcontext, tasks=SimpleNamespace(submit=submit))
    commit = CommitWindow(mesh, is_busy=bool).commit
    others = SERVICES | {"agents": (), "clock": lambda: Moment(0.0, 0), "commit": commit}
    database = Database.open(":memory:", schemas=())
    service = TaskService(database, mesh, UNUSED, UNUSED, UNUSED, did=ME, **others)
    editor = Caller("editor", frozenset({"task:write"}), frozenset({CapRight("a2a", f"{ME}/a")}))
    senders = []
    for caller in (OWNER, editor):
        with pytest.raises(Sent) as sent:
            await service.send(caller, "self/a", [], **dict.fromkeys(_OPTIONS))
        senders.append(sent.value.args[0].sender)
    assert senders == [str(ME), f"{ME}/client.editor"]


async def test_resent_message_creates_one_span(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients resend a message until its result arrives."""
    monkeypatch.setattr(TaskService, "_info", lambda *_: {"question": None})
    sent, ended = list[NewTask](), list[Span]()

    def submit(order: NewTask, _: object, prefetch) -> tuple[bytes, list[object]]:
        sent.append(order)
        return bytes(32), []

    tasks = SimpleNamespace(
        submit=submit, views=SimpleNamespace(get=lambda *_: SimpleNamespace(id=b""))
    )
    mesh: Any = SimpleNamespace(transaction=nullcontext, after_commit=lambda _: None, tasks=tasks)
    others = SERVICES | {
        "agents": (),
        "clock": lambda: Moment(0.0, 0),
        "commit": CommitWindow(mesh, is_busy=bool).commit,
        "tracer": Tracer(ended.append),
    }
    database = Database.open(":memory:", schemas=())
    service = TaskService(database, mesh, UNUSED, UNUSED, UNUSED, did=ME, **others)
    for _ in range(2):
        await service.send(OWNER, "self/a", [], **dict.fromkeys(_OPTIONS))
    (span,) = ended
    assert sent[0].traceparent == str(span.context)


async def test_repeated_wait_on_same_question_is_throttled(monkeypatch, autojump_clock):
    question = SimpleNamespace(id="first")
    view = SimpleNamespace(id=bytes(32), is_ended=False, agent="a")
    monkeypatch.setattr(TaskService, "_info", lambda *_: {"question": {"id": question.id}})
    monkeypatch.setattr(TaskService, "view", lambda *_: view)
    views = SimpleNamespace(get=lambda _: view, question=lambda _: question)
    mesh = SimpleNamespace(tasks=SimpleNamespace(views=views))
    others = SERVICES | {"wait_changed": lambda _: trio.sleep_forever()}
    database = Database.open(":memory:", schemas=())
    service = TaskService(database, mesh, UNUSED, UNUSED, UNUSED, did=ME, **others)
    times = []
    for question.id in ("first", "first", "first", "second"):
        await service.wait(OWNER, "", wait_s=30)
        times.append(trio.current_time())
    assert times == [0, 1, 2, 2]


@pytest.mark.parametrize(
    ("state", "question", "is_confirmed"),
    [
        (TaskState.WORKING, None, False),
        (TaskState.INPUT_REQUIRED, {"id": "q", "text": "Which one?"}, True),
        (TaskState.COMPLETED, None, True),
    ],
)
async def test_a_watcher_gets_a_result_or_a_question_only_after_the_flush(
    monkeypatch: pytest.MonkeyPatch, autojump_clock, state, question, is_confirmed
) -> None:
    monkeypatch.setattr(TaskService, "_info", lambda _, view: view.id)
    monkeypatch.setattr(TaskService, "_question", lambda *_: question)
    view = SimpleNamespace(id=bytes(32), state=state, progress=None, step=1, updated_ms=0)
    view.is_ended = state is TaskState.COMPLETED
    views = SimpleNamespace(get=lambda _: view, missed=lambda *_, **__: [])
    mesh: Any = SimpleNamespace(tasks=SimpleNamespace(views=views))
    others = SERVICES | {"flushed": lambda: trio.sleep(5)}
    database = Database.open(":memory:", schemas=())
    service = TaskService(database, mesh, UNUSED, UNUSED, UNUSED, did=ME, **others)
    began_s = trio.current_time()
    async with aclosing(service.watcher.watch(bytes(32), after="")) as steps:
        await anext(steps)
    assert (trio.current_time() > began_s) == is_confirmed
