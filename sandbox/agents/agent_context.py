"""The state that host calls share, at three levels.

HostContext    per node: ports, clock and risk table
AgentContext   per agent: audit budget, event loop share and mounts
TaskContext    per task: rules, time limit, stored results and open calls (`task_context.py`)
"""

import hashlib
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import KW_ONLY, dataclass, field
from functools import cached_property
from pathlib import Path
from secrets import token_hex
from typing import TYPE_CHECKING, Final

import trio

from sandbox.agent_spec import AgentSpec
from sandbox.agents.deadlines import Deadlines
from sandbox.agents.mounts import Mount
from sandbox.audit import AuditEvent, AuditRecord, AuditWriter
from sandbox.capabilities import RISKS
from sandbox.capabilities.base import Resolve, Rules
from sandbox.hostcall import KEY_BYTES
from sandbox.pacing import alarm
from sandbox.pacing.rate import LoopShare, TokenBucket, budgets
from sandbox.ports import Ports, TaskRun
from sandbox.rules.approvals import RiskTable

if TYPE_CHECKING:
    from sandbox.agents.postgres_logins import AgentPostgres

# The share of the loop's time that the calls of one agent may use. An agent that floods the node
# with calls gets less than half a core.
LOOP_SHARE = 0.4
LOOP_BURST_MS = 400.0
# The rate limit on each agent's log output, about 5 GB per day.
LOG_CHARS_BURST = 1 << 20
LOG_CHARS_PER_S = float(64 << 10)
THREADS_PER_AGENT = 2  # a hanging file system blocks only these threads, not other agents
FORMER_RULES_MAX: Final = 64  # old rule versions kept per agent, for its parked tasks


@dataclass(slots=True)
class Usage:
    """Usage counters for one agent."""

    completed: int = 0
    failed: int = 0
    fuel: int = 0  # used by all attempts that were not killed
    fuel_last: int = 0
    run_s: float = 0.0  # wall-clock time that guests spent running or waiting for a call
    calls: Counter[str] = field(default_factory=Counter)  # by host function
    refused: Counter[str] = field(default_factory=Counter)  # the calls that returned a fault
    unlogged: int = 0  # log lines dropped by the rate limit
    failed_in_row: int = 0
    failed_s: float = 0.0  # when the latest task failed
    changed_s: float = 0.0  # tasks that began before this time do not count in `failed_in_row`

    def reset_failures(self, now_s: float) -> None:
        """Forget the consecutive failures, because the agent has new code or settings."""
        self.failed_in_row = 0
        self.changed_s = now_s

    def add_fuel(self, fuel: int) -> None:
        """Add a finished attempt's fuel, wasmtime's measure of executed instructions."""
        self.fuel += fuel
        self.fuel_last = fuel


@dataclass(eq=False, repr=False)
class HostContext:
    """The node-wide state and services that host calls use."""

    ports: Ports
    _: KW_ONLY
    me: str  # this node's DID
    resolve: Resolve  # returns the DID for a peer's local name, using the current trust store
    wall_ms: Callable[[], int]
    random_bytes: Callable[[int], bytes]
    did_of: Callable[[str], str]  # looks up a local agent's DID by name
    settled_ms: Callable[[], int] | None = None  # like `wall_ms`, but follows a jump after a delay
    risks: RiskTable = RISKS
    hidden: Sequence[str] = ()  # directories that no agent may see, such as the node's home
    is_packaged: Callable[[str], bool] = lambda _path: False  # is an agent's code from a package?

    def __post_init__(self) -> None:
        self.hidden = tuple(str(Path(path).resolve()) for path in self.hidden)
        self.stopped: str | None = None
        self.deadlines = Deadlines()
        self.processes = 0  # worker processes currently leased to tasks
        # Waiting tasks that keep their process to avoid a costly replay.
        self.kept: set[bytes] = set()
        self._watchers: dict[bytes, set[Callable[[], None]]] = {}

    @contextmanager
    def watch(self, keys: Sequence[bytes], on_wake: Callable[[], None]) -> Iterator[None]:
        """During the block, call `on_wake` whenever `wake` is called with one of `keys`."""
        for key in keys:
            self._watchers.setdefault(key, set()).add(on_wake)
        try:
            yield
        finally:
            for key in set(keys):
                self._watchers[key].remove(on_wake)
                if not self._watchers[key]:
                    del self._watchers[key]

    def wake(self, key: bytes) -> None:
        """Wake the pending host calls that are waiting for the event identified by `key`."""
        for on_wake in self._watchers.get(key, ()):
            on_wake()

    @property
    def spend_halted(self) -> bool:
        """Whether the spending service has halted all payments, as the kill switch does."""
        return self.ports.spend is not None and self.ports.spend.halted

    def stop(self, why: str) -> None:
        """Refuse all host calls from now on."""
        self.stopped = why
        alarm.ring()

    def agent_context(self, spec: AgentSpec) -> AgentContext:
        return AgentContext(self, spec)


class AgentContext:
    """The state shared by all host calls of one agent, such as its rate limits."""

    def __init__(self, host_context: HostContext, spec: AgentSpec) -> None:
        now_s = trio.current_time()
        self.host_context = host_context
        self.spec = spec
        self.mounts = self._mounts_of(spec)
        self.audit_writer = AuditWriter(host_context.ports.audit, now_s=now_s)
        self.log_chars = TokenBucket(burst=LOG_CHARS_BURST, per_s=LOG_CHARS_PER_S, now_s=now_s)
        self.log_left_out = 0  # lines dropped since the last written one
        self.share = LoopShare(share=LOOP_SHARE, burst_ms=LOOP_BURST_MS)
        self.rates = budgets(spec.rates, now_s=now_s)
        self.usage = Usage()
        self.module_cid = ""  # the CID of the running component, once it is compiled
        self.threads = trio.CapacityLimiter(THREADS_PER_AGENT)
        # Leaves out the grants that the code of the task with this ID never had; see `CodePort`.
        self.narrowed: Callable[[AgentSpec, bytes], AgentSpec] = lambda spec, _task_id: spec
        self.former_rules: dict[str, Rules] = {}  # for waiting calls; see `name_rules`

    @cached_property
    def postgres(self) -> AgentPostgres:
        from sandbox.agents.postgres_logins import AgentPostgres

        node = self.host_context
        return AgentPostgres(lambda: self.spec, node.ports, lambda: node.stopped)

    @cached_property
    def _key_secret(self) -> bytes:
        return self.host_context.random_bytes(KEY_BYTES)

    def key_of(self, task: TaskRun) -> bytes:
        """Return the random key of a new Python task, which is the same after a failed trial.

        With a second draw, a task that makes a call one time in ten would do so one in a hundred.
        The ID alone is not enough: a sender can use a pool task's ID again once its row is purged,
        and would then know the task's random numbers in advance.
        """
        arrival = b"%b%d" % (task.id, task.received_ms)
        return hashlib.blake2b(arrival, key=self._key_secret, digest_size=KEY_BYTES).digest()

    def name_rules(self, rules: Rules) -> str:
        """Remember a snapshot of the agent's configuration, `rules`, and return a key for it.

        A later attempt at a task uses the key to restore it. Snapshots are only kept in memory.
        """
        for name, known in self.former_rules.items():
            if known.agent is rules.agent and known.risks is rules.risks:
                return name
        if len(self.former_rules) >= FORMER_RULES_MAX:
            del self.former_rules[next(iter(self.former_rules))]
        name = token_hex(8)
        self.former_rules[name] = rules
        return name

    @property
    def rules(self) -> Rules:
        """The agent's current configuration, together with the node's `[risk]` settings."""
        return Rules(self.spec, self.host_context.risks)

    def change(self, spec: AgentSpec) -> None:
        """Apply a new configuration, including to calls made by running tasks."""
        if spec.rates != self.spec.rates:
            self.rates = budgets(spec.rates, now_s=trio.current_time())
        self.mounts |= self._mounts_of(spec)  # keep old mounts, which a call may still be using
        self.spec = spec
        alarm.ring()

    def _mounts_of(self, spec: AgentSpec) -> dict[str, Mount]:
        hidden = self.host_context.hidden
        return {
            root: Mount(root, hidden, hides_credentials=root in spec.filesystem_mounted)
            for root in spec.filesystem_allowed
        }

    def note(
        self, event: AuditEvent, *, code: str, detail: str, task: TaskRun | None = None
    ) -> None:
        """Write an audit record about the agent, not a host call. Raises AuditUnavailable."""
        record = AuditRecord.of_change(
            at_ms=self.host_context.wall_ms(),
            event=event,
            agent=self.spec.name,
            originator=task.originator if task else "",
            task_id=task.id if task else b"",
            code=code,
            detail=detail,
        )
        self.audit_writer.record(record, now_s=trio.current_time())
