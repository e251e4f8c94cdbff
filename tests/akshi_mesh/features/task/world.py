"""A mock task service with fixed responses, for transcripts and API tests."""

from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

from akshi_mesh.api.errors import NotFound
from akshi_mesh.api.operation import Caller
from akshi_mesh.features.task.operations import (
    AgentDay,
    TaskEvent,
    TaskInfo,
    TaskReplayed,
    TaskSpan,
    TaskStep,
    Why,
)
from identity.keys import SigningKey

DID = "did:key:z6MktKwz7Ge1Yxzr4JHavN33wiwa8y81QdcMRLXQsrH9T53b"
TASK_ID = "ab" * 32
# The timeouts of the two polls within a one-second wait, too short for any task.
TOO_SHORT_S = (0.1, 0.9)
# The outcome for each task text: how it was delivered, and its state.
ENDINGS = {
    "refused": ("refused", "TASK_STATE_REJECTED"),
    "expired": ("expired", "TASK_STATE_FAILED"),
    "cancelled": ("expired", "TASK_STATE_CANCELED"),
    "failed": ("acknowledged", "TASK_STATE_FAILED"),
}
ME = SigningKey.from_seed(bytes(32)).did
UNUSED: Any = SimpleNamespace()
SERVICES: dict[str, Any] = dict.fromkeys(
    ("trust", "agents", "wait_changed", "commit", "name_of", "clock"),
    UNUSED,
) | {"explainer": SimpleNamespace(placed=lambda _view, text: text, is_held=None)}


def info(state: str = "TASK_STATE_COMPLETED", *, final: bool = True) -> TaskInfo:
    return {
        "id": TASK_ID,
        "direction": "sent",
        "peer": DID,
        "agent": "reader",
        "title": "how is the weather",
        "message_id": "m1",
        "context_id": TASK_ID,
        "client": "",
        "delivery": "acknowledged",
        "state": state,
        "final": final,
        "why": "",
        "wait_reason": "",
        "hint": "",
        "text": "sunny" if final else "",
        "created_ms": 1_000,
        "updated_ms": 2_000,
        "expires_ms": 3_000,
        "result": None,
        "question": None,
    }


def step(state: str, text: str, ended: TaskInfo | None) -> TaskStep:
    event: TaskEvent = {
        "id": TASK_ID,
        "state": state,
        "text": text,
        "final": ended is not None,
        "at_ms": 1_000,
        "task": ended,
    }
    return TaskStep(f"{state} {text}", event)


class FixedTasks:
    """Responds like a `TaskService`. `asked` records the calls whose arguments matter."""

    def __init__(self) -> None:
        self.asked: list[tuple[object, ...]] = []
        self.listing = self.watcher = self.timelines = self

    async def send(
        self,
        caller: Caller,
        target: str,
        parts: list[dict[str, str]],
        *,
        context_id: str | None,
        message_id: str | None,
        expires_s: float | None,
        scope: list[str] | None,
        wait_s: float,
        **_: object,
    ) -> TaskInfo:
        ((text,),) = (part.values() for part in parts)
        assert context_id is None
        self.asked.append(("send", target, text, message_id, expires_s, scope))
        if text in ENDINGS:
            delivery, state = ENDINGS[text]
            return {**info(state), "delivery": delivery, "why": f"it was {text}", "hint": "do this"}
        if wait_s > 0:
            return await self.wait(caller, TASK_ID, wait_s=wait_s)
        return info("TASK_STATE_SUBMITTED", final=False)

    def get(self, _: Caller, task_id: str) -> TaskInfo:
        self.task_id(task_id)
        return info()

    async def wait(self, _: Caller, task_id: str, *, wait_s: float) -> TaskInfo:
        self.asked.append(("wait", task_id, wait_s))
        return info("TASK_STATE_WORKING", final=False) if wait_s in TOO_SHORT_S else info()

    async def wait_written(self, caller, task_id, *, wait_s, shown):
        return await self.wait(caller, task_id, wait_s=wait_s)

    async def listed(self, *, state: str | None, limit: int, **_: object) -> list[TaskInfo]:
        self.asked.append(("listed", state, limit))
        return [info()]

    def spans(self, task_id: str) -> list[TaskSpan]:
        self.task_id(task_id)
        state = "TASK_STATE_COMPLETED"
        return [TaskSpan(TASK_ID, "", "bob", "reader", "how is the weather", state, 1_000, 2_000)]

    async def of(self, _task_id: bytes) -> list[Any]:
        return []

    async def today(self) -> list[AgentDay]:
        return [AgentDay("reader", completed=3, failed=1)]

    def cancel(self, _: Caller, _task_id: str, *, skips_cleanup: bool = False) -> TaskInfo:
        return info("TASK_STATE_CANCELED")

    def resume(self, _task_id: str, *, repeats: bool = False) -> TaskInfo:
        return info("TASK_STATE_WORKING", final=False)

    async def replay(self, _task_id: str) -> TaskReplayed:
        return {
            "id": TASK_ID,
            "agent": "reader",
            "same": True,
            "differs": "",
            "calls": 3,
            "calls_then": 3,
            "module": "bafk",
            "module_then": "bafk",
        }

    def view(self, _: Caller, text: str) -> SimpleNamespace:
        return SimpleNamespace(id=self.task_id(text))

    def task_id(self, text: str) -> bytes:
        if not TASK_ID.startswith(text):
            raise NotFound(f"no task {text}", hint="akshi-node task list")
        return bytes.fromhex(TASK_ID)

    async def watch(self, _task_id: bytes, *, after: str, **_: object) -> AsyncIterator[TaskStep]:
        if not after:
            yield step("TASK_STATE_WORKING", "half way", None)
        yield step("TASK_STATE_COMPLETED", "", info())

    async def why(self, any_id: str) -> Why:
        return {"id": any_id, "kind": "task", "story": ["sent", "refused"], "hint": "do this"}
