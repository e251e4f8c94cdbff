"""An in-memory node that implements every sandbox port, with real transaction rollback."""

import contextlib
import copy
import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import trio

from identity.keys import SigningKey
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.agents.agent_context import HostContext
from sandbox.assistant.calls.routes import ROUTES
from sandbox.audit import AuditRecord
from sandbox.errors import AuditUnavailable, FaultCode, PortRefused
from sandbox.formats import json_cbor
from sandbox.gate import Request, read_request
from sandbox.hostcall import TEXT_BYTES_MAX, Call
from sandbox.ports import EndedTask, ModuleProblem, Ports, RememberedAnswer, TaskRun

ME = str(SigningKey.from_seed(bytes(31) + b"\1").did)
FRIEND = str(SigningKey.from_seed(bytes(31) + b"\2").did)
STRANGER = str(SigningKey.from_seed(bytes(31) + b"\3").did)
NOW_MS = 1_800_000_000_000
ALL = frozenset(Capability)
PARTS = '[{"text":"hi"}]'
MESSAGE = '{"messageId":"m1","role":"ROLE_USER","parts":[{"text":"hi"}]}'


def arrived(text: str) -> Any:
    """Return the value of a guest's JSON text as the node gets it from the worker."""
    return json_cbor.loads(json_cbor.from_text(text, chars_max=TEXT_BYTES_MAX))


def asked(number: int, name: str, arguments: Sequence[str | int]) -> Request:
    """Return the request that a guest makes with these arguments."""
    return read_request(Call.of_guest(number, name, tuple(arguments)), routes=ROUTES)


@dataclass
class State:
    """What a transaction can undo."""

    calls: dict[tuple[bytes, int], RememberedAnswer] = field(default_factory=dict)
    sent: list[tuple[str, str]] = field(default_factory=list)
    cancelled: list[str] = field(default_factory=list)
    progress: list[str] = field(default_factory=list)
    staged: list[str] = field(default_factory=list)
    audit: list[AuditRecord] = field(default_factory=list)


class FakeNode:
    """All five ports. Set `refuse`, `audit_full` or `commit_fails` to make it fail."""

    def __init__(self) -> None:
        self.state = State()
        self.said: list[str] = []
        self.notes: list[tuple[str, dict[str, object]]] = []
        self.refuse: PortRefused | None = None
        self.audit_full = False
        self.commit_fails = False
        self.ended: dict[str, str] = {}
        self.commits = 0
        self.recalls = 0
        self.begun: list[bytes] = []
        self.has_crash_suspects = False
        self.now_ms = NOW_MS
        self.trusted = {"friend": FRIEND}
        self.approved: dict[str, str] = {}
        self._depth = 0

    # CallMemory

    @contextlib.contextmanager
    def transaction(self, *, durable: bool = False) -> Iterator[None]:
        before = copy.copy(self.state)
        for name, value in vars(before).items():
            setattr(before, name, copy.copy(value))
        self._depth += 1
        try:
            yield
            if self.commit_fails:
                raise PortRefused(FaultCode.UNAVAILABLE, "disk full")
            self.commits += 1
        except BaseException:
            self.state = before
            raise
        finally:
            self._depth -= 1

    async def flushed(self) -> None:
        pass

    def recall(self, task_id: bytes, number: int) -> RememberedAnswer | None:
        self.recalls += 1
        return self.state.calls.get((task_id, number))

    def remember(
        self, task_id: bytes, number: int, request_hash: bytes, answer: bytes, *, lasts: bool = True
    ) -> None:
        assert self._depth, "remembered outside of a transaction"
        assert (task_id, number) not in self.state.calls, "remembered twice"
        self.state.calls[task_id, number] = RememberedAnswer(request_hash, answer)

    async def rewind(self, task_id: bytes) -> int:
        """Forget nothing. The tests of that rule use the real `CallLog`."""
        return max((number for id, number in self.state.calls if id == task_id), default=-1)

    def set_in_doubt(self, task_id: bytes, number: int, *, is_in_doubt: bool) -> None:
        assert self._depth, "recorded outside of a transaction"

    def has_doubt(self, task_id: bytes, number: int) -> bool:
        return False

    def may_have_run(self, task_id: bytes) -> bool:
        return False

    def conclude(self, task_id: bytes, number: int, answer: bytes) -> None:
        assert self._depth, "concluded outside of a transaction"
        begun = self.state.calls[task_id, number]
        self.state.calls[task_id, number] = RememberedAnswer(begun.request_hash, answer)

    def began(self, task_id: bytes) -> None:
        if self.refuse is None:
            self.begun.append(task_id)

    # TaskPort

    def send(
        self,
        *,
        task_id: bytes,
        number: int,
        from_agent: str,
        chain: tuple[str, ...],
        target: str,
        parts_json: str,
        expires_ms: int,
    ) -> str:
        self._act()
        id = (task_id[:31] + bytes([number])).hex()
        self.state.sent.append((target, parts_json))
        return id

    async def wait(
        self, *, task_id: bytes, ids: Sequence[str], timeout_s: float
    ) -> EndedTask | None:
        with trio.move_on_after(timeout_s):
            while True:
                for id in ids:
                    if id in self.ended:
                        return EndedTask(id, self.ended[id])
                await trio.sleep(0.01)
        return None

    def is_at_work(self, id: str) -> bool:
        return id not in self.ended

    def cancel(self, *, task_id: bytes, id: str) -> None:
        self._act()
        self.state.cancelled.append(id)

    def progress(self, *, task_id: bytes, text: str) -> None:
        self._act()
        self.state.progress.append(text)

    # JournalPort

    def stage(self, *, number: int, text: str, **_: object) -> str:
        self._act()
        self.state.staged.append(text)
        return json.dumps({"id": number})

    async def read(self, *, limit: int, **_: object) -> str:
        return json.dumps({"entries": self.state.staged[:limit]})

    async def search(self, *, agent: str, query: str, limit: int) -> str:
        await trio.lowlevel.checkpoint()
        return json.dumps({"hits": [text for text in self.state.staged if query in text]})

    # AuditPort, GuestLog

    def record(self, record: AuditRecord) -> None:
        if self.audit_full:
            raise AuditUnavailable(why="disk full")
        self.state.audit.append(record)

    def warn_once(self, agent: str, task_id: bytes, text: str) -> None:
        self.log_guest_line(agent=agent, task_id=task_id, level="warning", text=text)

    def log_guest_line(self, *, agent: str, task_id: bytes, level: str, text: str) -> None:
        self.said.append(f"{level}: {text}")

    def guest_called(self, *, agent: str, task_id: bytes, function: str, **_: object) -> None:
        pass

    def note(self, event: str, **facts: object) -> None:
        self.notes.append((event, facts))

    # ModulePort

    def changed(self, spec: AgentSpec, cid: str) -> ModuleProblem | None:
        approved = self.approved.get(spec.name, cid)
        if cid == approved:
            return None
        return ModuleProblem(f"{approved} was approved, and not {cid}", f"approve {cid}")

    def problem(self, spec: AgentSpec, cid: str) -> ModuleProblem | None:
        self.approved.setdefault(spec.name, cid)
        return self.changed(spec, cid)

    def fallback_cid(self, spec: AgentSpec) -> str | None:
        return None

    def approve(self, agent: str, cid: str) -> None:
        self.approved[agent] = cid

    # Sandbox dependencies other than ports

    def host_context(
        self,
        *,
        hidden: Sequence[str] = (),
        random_bytes: Callable[[int], bytes] = bytes,
        **more: Any,
    ) -> HostContext:
        return HostContext(
            Ports(
                memory=self,
                tasks=self,
                journals=self,
                audit=self,
                log=self,
                modules=self,
                routes=ROUTES,
                **more,
            ),
            me=ME,
            resolve=self.trusted.get,
            wall_ms=lambda: self.now_ms,
            random_bytes=random_bytes,
            did_of=lambda name: f"{ME}#{name}",
            hidden=hidden,
        )

    def _act(self) -> None:
        assert self._depth, "a local effect outside of a transaction"
        if self.refuse is not None:
            raise self.refuse

    @property
    def events(self) -> list[str]:
        return [f"{record.event}:{record.function}" for record in self.state.audit]


def spec(**changes: object) -> AgentSpec:
    """An agent that may do everything and reach the friend's and its own node's readers."""
    facts: dict[str, object] = {
        "name": "writer",
        "wasm_path": "writer.wasm",
        "capabilities": ALL,
        "peers_allowed": ("friend/read*", "self/reader"),
    }
    return AgentSpec(**(facts | changes))  # type: ignore[arg-type]


def task(number: int = 1, **changes: object) -> TaskRun:
    """A task from the friend."""
    facts: dict[str, object] = {
        "id": number.to_bytes(32, "big"),
        "agent": "writer",
        "sender": FRIEND,
        "originator": FRIEND,
        "chain": (),
        "message_json": MESSAGE,
        "expires_ms": NOW_MS + 3_600_000,
    }
    return TaskRun(**(facts | changes))  # type: ignore[arg-type]
