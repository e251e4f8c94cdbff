"""The owner's operations on schedules, and the loop that polls both schedulers."""

import math
import shlex
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Final, NoReturn, Protocol

import structlog
import trio

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.providers.agents import ScheduledRuns
from akshi_mesh.errors import UsageError
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.schedule.adding import ScheduleAdder
from akshi_mesh.features.schedule.clock import SCHEMA as CLOCK_SCHEMA
from akshi_mesh.features.schedule.clock import ScheduleClock
from akshi_mesh.features.schedule.config import (
    ScheduleConfig,
    agent_of,
    consumer_name,
    schedules_of,
)
from akshi_mesh.features.schedule.configured import SCHEMA as CONFIGURED_SCHEMA
from akshi_mesh.features.schedule.configured import ConfiguredSchedules
from akshi_mesh.features.schedule.delivered import DeliveredReminders
from akshi_mesh.features.schedule.editor import ScheduleEditor
from akshi_mesh.features.schedule.listing import ScheduleListing, describe_held
from akshi_mesh.features.schedule.moments import Once
from akshi_mesh.features.schedule.operations import (
    ScheduleInfo,
    SetAsideEntry,
    SettledEntries,
    fingerprint,
)
from akshi_mesh.features.schedule.options import NEEDS_ENTRIES, AddOptions
from akshi_mesh.features.schedule.restore import SCHEMA as RESTORE_SCHEMA
from akshi_mesh.features.schedule.restore import note_lost_consumers
from akshi_mesh.features.schedule.rows import COPIED, PAUSED, StoredSchedule
from akshi_mesh.features.schedule.rows import SCHEMA as STORED_SCHEMA
from akshi_mesh.features.schedule.runs import SCHEMA as RUNS_SCHEMA
from akshi_mesh.features.schedule.runs import RunTracker
from akshi_mesh.features.schedule.stored import StoredSchedules
from akshi_mesh.process.config_change import config_file
from akshi_mesh.process.machine_clock import now, now_with_sleep
from sandbox.agent_spec import AgentSpec
from sandbox.errors import MalformedInput
from sandbox.formats.plain_text import truncate
from sandbox.formats.schedule_words import describe_rule
from sandbox.rules.journal_grants import rules_for_unattended
from sync.errors import StorageUnavailable, SubmitRefused
from sync.journal.consumers import Consumer, JournalConsumers
from sync.journal.tables.handled import has_consumer_tables
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.context.stopped_node import StoppedNode

TABLES: Final = (*CLOCK_SCHEMA, *CONFIGURED_SCHEMA, *RESTORE_SCHEMA, *RUNS_SCHEMA, *STORED_SCHEMA)
POLL_S_MAX: Final = 30.0  # to notice clock jumps, and entries that become visible over time
BURST_S: Final = 0.2  # entries that arrive together start one task
NAMING_CHARS_MAX: Final = 40  # enough of a schedule's text to recognize it
ERROR_PAUSE_S: Final = 5.0

log = structlog.get_logger()


class ConsumerControl(Protocol):
    """What the owner's operations need from a `ConsumerRunner`."""

    def reloaded(self) -> None: ...
    async def run_now(self, schedule_id: str, *, skips: bool, repeats: bool) -> ScheduleInfo: ...


class ConsumerStatus(Protocol):
    """What the owner's operations need from `ConsumerReports`."""

    def info(self, schedule_id: str) -> ScheduleInfo: ...
    def orphans(self) -> list[Consumer]: ...
    def warnings(self) -> Iterator[str]: ...
    def removal_note(self, consumer: Consumer) -> str: ...


class SetAsideControl(Protocol):
    """What the owner's operations need from `SetAsideEntries`."""

    async def describe(
        self, consumer: Consumer, writer: str | None, limit: int
    ) -> list[SetAsideEntry]: ...
    async def settle(
        self, consumer: Consumer, writer: str | None, entry: str | None, *, drops: bool
    ) -> int: ...


@dataclass(eq=False, repr=False)
class StoppedSchedules:
    """The operations on stored schedules that also work while the node is stopped."""

    database: Database

    def count_stored(self, agent: str) -> int:
        if not self.database.has_table("stored_schedules"):
            return 0
        sql = "SELECT count(*) FROM stored_schedules WHERE agent = ?"
        return int(self.database.value(sql, (agent,)))

    def clear(self, agent: str) -> int:
        """Delete an agent's stored schedules and consumers, and return how many there were."""
        consumers = JournalConsumers(self.database)
        known = consumers.all() if has_consumer_tables(self.database) else []
        names = [consumer.name for consumer in known if agent_of(consumer.schedule) == agent]
        for name in names:
            self._remove_consumer(name)
        if self.database.has_table("delivered_reminders"):
            with self.database.transaction():
                DeliveredReminders(self.database).forget_of_agent(agent)
        if count := self.count_stored(agent):
            with self.database.transaction(fsync=True):
                self.database.execute(
                    "DELETE FROM schedule_outcomes WHERE schedule IN"
                    " (SELECT agent || '/' || name FROM stored_schedules WHERE agent = ?)",
                    (agent,),
                )
                self.database.execute("DELETE FROM stored_schedules WHERE agent = ?", (agent,))
        return count + len(names)

    def _remove_consumer(self, name: str) -> None:
        with self.database.transaction(fsync=True):
            JournalConsumers(self.database).remove(name)


@dataclass(eq=False, repr=False)
class ScheduleService(StoppedSchedules):
    """Starts scheduled tasks. Start it with ``await nursery.start(service.run)``."""

    listing: ScheduleListing
    _: KW_ONLY
    find_device: Callable[[str], bytes]  # raises NotFound
    wait_grown: Callable[[Iterable[bytes | str]], Awaitable[None]]  # for a task or journal
    editor: ScheduleEditor | None = None
    adder: ScheduleAdder | None = None
    spec_of: Callable[[str], AgentSpec | None] = lambda _agent: None
    # `features/consumers` sets these three before the service runs.
    consumers: ConsumerControl = field(init=False)
    reports: ConsumerStatus = field(init=False)
    aside: SetAsideControl = field(init=False)
    _pause: trio.CancelScope = field(default_factory=trio.CancelScope, init=False)
    _open_runs: list[bytes] = field(default_factory=list, init=False)

    def __post_init__(self) -> None:
        self._configured = self.listing.configured
        self.stored = self.listing.stored
        self._runs = self.stored.runs
        self.stored.on_added = self._wake

    @property
    def schedules(self) -> Mapping[str, ScheduleConfig]:
        return self._configured.schedules

    def _wake(self) -> None:
        self._pause.cancel()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Start tasks when they are due, until cancelled."""
        self.change(self.schedules)
        task_status.started()
        while True:
            wait_s = self.poll()
            rules = self.schedules.values()
            journals = [rule.on_journal for rule in rules if rule.on_journal and not rule.entries]
            deadline_s = trio.current_time() + wait_s
            if POLL_S_MAX <= wait_s < math.inf:  # share the wakeup of the node's other checks
                deadline_s = math.floor(deadline_s)
            with trio.move_on_at(deadline_s) as self._pause:
                await self.wait_grown([*journals, *self._open_runs])
                await trio.sleep(BURST_S)

    def change(self, schedules: Mapping[str, ScheduleConfig]) -> None:
        """Apply the schedules of a reloaded configuration."""
        self._configured.schedules = schedules
        with suppress(StorageUnavailable):  # retried at the next start
            self._configured.forget_others()
        self.stored.resume_paused()
        self.consumers.reloaded()

    def poll(self) -> float:
        """Start the tasks that are due. Return the seconds until the next poll."""
        try:
            self._follow_clock()
            self._runs.deliver_ended(self.stored.is_taken)
            wait_s = self.stored.poll()
        except StorageUnavailable as error:
            log.warning("schedule.delayed", why=str(error))
            wait_s = ERROR_PAUSE_S
        if self.schedules or wait_s < math.inf:
            wait_s = min(wait_s, POLL_S_MAX)
        for schedule_id, schedule in self.schedules.items():
            try:
                wait_s = min(wait_s, self._configured.poll(schedule_id, schedule))
            except (SubmitRefused, StorageUnavailable) as error:
                log.warning("schedule.delayed", agent=agent_of(schedule_id), why=str(error))
                wait_s = min(wait_s, ERROR_PAUSE_S)
        with suppress(StorageUnavailable):
            # While the disk is full, an ended run stays listed, and the pause above applies.
            self._open_runs = self._runs.open_ids()
        return wait_s

    def _follow_clock(self) -> None:
        clock = self.stored.clock
        reading = clock.read()
        if jump := clock.jump:
            with self.database.transaction():
                self.stored.follow(jump, reading.wall_ms)
                self._configured.follow(jump, reading.wall_ms)
            clock.jump = None
        if clock.save():
            with self.database.transaction():
                self.stored.delivered.forget_old(reading.settled_ms)

    # --- for the owner ----------------------------------------------------------------------------

    def all(self, limit: int | None = None) -> list[ScheduleInfo]:
        """Return the schedules in runtime.toml by agent, and then the others by due time."""
        configured = map(self.reports.info, sorted(self.schedules))
        return [*configured, *map(self.listing.of_stored, self.stored.all(limit))][:limit]

    def of_agent(self, agent: str, limit: int | None) -> list[ScheduleInfo]:
        """Return one agent's schedules, in the order of `all`."""
        stored = self.stored.of_agent(agent, limit=limit or -1)
        return [*self.configured(agent), *map(self.listing.of_stored, stored)][:limit]

    def consumers_of(self, journal: str) -> list[ScheduleInfo]:
        keys = sorted(key for key, config in self.schedules.items() if config.on_journal == journal)
        return [info for info in map(self.reports.info, keys) if info.journal]

    def count(self) -> int:
        return len(self.schedules) + self.stored.count()

    def warnings(self) -> Iterator[str]:
        if self.count():
            yield from self.stored.clock.warnings()
            yield from describe_held(self.database)
        yield from self.reports.warnings()

    def configured(self, agent: str) -> list[ScheduleInfo]:
        return [self.reports.info(key) for key in self.schedules if agent_of(key) == agent]

    def rules_by_agent(self) -> dict[str, str]:
        """Return a one-line description of each agent's schedules."""
        rules: dict[str, list[str]] = {}
        for schedule_id, schedule in self.schedules.items():
            rules.setdefault(agent_of(schedule_id), []).append(str(schedule))
        return {agent: " and ".join(texts) for agent, texts in rules.items()}

    def creator_of(self, task_id: bytes) -> bytes | None:
        return self._runs.creator_of(task_id)

    def describe_run(self, task_id: bytes) -> str:
        """Name the schedule that started a task, for its approval requests. Empty if none did."""
        if not (schedule_id := self._runs.schedule_of(task_id)):
            return ""
        schedule = self.stored.find(schedule_id)
        if schedule is None:  # it is in runtime.toml, or ran only once
            return f"your schedule {schedule_id}"
        start = truncate(" ".join(schedule.text.replace("”", '"').split()), NAMING_CHARS_MAX)
        return f"your schedule “{start}” ({describe_rule(str(schedule.rule))})"

    def runs(self) -> list[ScheduledRuns]:
        """Return each schedule's most recent tasks, for notifications."""
        recent_tasks = self._configured.recent_tasks
        runs = [
            ScheduledRuns(schedule_id, schedule.notify, tuple(recent_tasks(schedule_id)))
            for schedule_id, schedule in self.schedules.items()
            if schedule.conversation is None
            and (schedule.notify == "always" or not schedule.entries)
        ]
        if self._runs.delivering:  # their posts are announced instead
            runs.append(ScheduledRuns("", "never", tuple(self._runs.delivering)))
        return runs

    async def add(self, agent: str, options: AddOptions, *, device: str | None) -> ScheduleInfo:
        """Save a new schedule, and apply it. Raises NotFound or UsageError."""
        assert self.editor is not None, "a running node can edit its configuration"
        me = self._runs.mesh.me
        agent = agent.removeprefix("self/")
        if "/" in agent:
            hint = "run this command on the agent's node, or ask the assistant in a chat"
            raise UsageError(f"{agent[:80]!r}: expected the name of a local agent", hint=hint)
        if not (options.text or options.entries):
            raise UsageError("missing argument TEXT: only a schedule with --entries needs none")
        begun_by = me if device in (None, "self") else self.find_device(device or "")
        if device is not None and options.conversation is None:
            raise UsageError("--device needs the name of a conversation")
        if begun_by != me and not self.stored.is_own_device(begun_by):
            raise UsageError(f"--device {device}: this is not one of your devices")
        schedule_id = f"{agent}/{options.name}"
        is_configured = options.is_stored and schedule_id in self.schedules
        if options.name and (is_configured or self.stored.find(schedule_id)):
            why = f"schedule {schedule_id} already exists; remove it, or choose another --name"
            raise UsageError(why)
        if not options.is_stored:
            spec = self.spec_of(agent) if options.entries else None
            note = _check_grants(spec, options.on_journal or "") if spec else ""
            table = options.table(begun_by, me=me)
            added = await self.editor.add(agent, table, self.stored.names_of(agent))
            return replace(self.reports.info(self._find(added)), note=note)
        if not self.stored.has_agent(agent):
            raise NotFound(f"this node has no agent {agent[:80]!r}", hint="akshi-node agents list")
        schedule = options.stored(agent, begun_by, me=me, now_ms=self.stored.clock.now_ms())
        try:
            return self.listing.of_stored(self.stored.add(schedule))
        except MalformedInput as full:
            raise Denied(full.why, hint="akshi-node schedule list") from full

    async def remove(self, name: str) -> ScheduleInfo:
        """Remove a schedule, and return it. Raises NotFound or UsageError."""
        assert self.editor is not None, "a running node can edit its configuration"
        if stored := self._find_stored(name):
            self.stored.remove(stored)
            return self.listing.of_stored(stored)
        if orphan := await self._remove_orphan(name):
            return orphan
        schedule_id = self._find(name)
        removed = self.reports.info(schedule_id)
        name = consumer_name(schedule_id, self.schedules[schedule_id])
        await self.editor.remove(schedule_id)
        if consumer := self._runs.mesh.journals.consumers.get(name):
            removed = replace(removed, note=await self._discard(consumer))
        return removed

    async def remove_shown(self, name: str, shown: str) -> ScheduleInfo:
        """Like `remove`, but raise Denied unless the schedule has the fingerprint `shown`."""
        stored = self._find_stored(name)
        info = self.listing.of_stored(stored) if stored else self.reports.info(self._find(name))
        if fingerprint(info) != shown:
            why = f"schedule {name} was changed or replaced after it was shown, so it was kept"
            raise Denied(why, hint="check it, and remove it again")
        return await self.remove(name)

    async def _discard(self, consumer: Consumer) -> str:
        """Delete a consumer, and return a note on what was lost."""
        note = self.reports.removal_note(consumer)
        await self.aside.settle(consumer, None, None, drops=True)  # in small transactions
        self._remove_consumer(consumer.name)
        return note

    async def change_options(self, name: str, values: Mapping[str, object]) -> ScheduleInfo:
        """Set keys of a schedule in runtime.toml. Raises NotFound or UsageError."""
        assert self.editor is not None, "a running node can edit its configuration"
        if not values:
            raise UsageError(
                "expected --text, --notify, --on-failure, --batch, --paid-retries or --erasures"
            )
        if stored := self._find_stored(name):
            why = f"{stored.id} is not in runtime.toml; to change it, remove it and add it again"
            raise UsageError(why, hint=f"akshi-node schedule remove {stored.id}")
        schedule_id = self._find(name)
        for_consumers = values.keys() & {"on_failure", "batch", "paid_retries"}
        if for_consumers and not self.schedules[schedule_id].entries:
            raise UsageError(NEEDS_ENTRIES)
        if "erasures" in values and not self.schedules[schedule_id].entries:
            raise UsageError("--erasures only applies with --entries")
        await self.editor.change(schedule_id, values)
        return self.reports.info(self._find(schedule_id))

    def find_consumer(self, name: str) -> Consumer:
        """Return a consumer, even one that is no longer configured. Raises NotFound."""
        for orphan in self.reports.orphans():
            if name in (orphan.name, orphan.schedule) and not self._is_configured(name):
                return orphan
        schedule_id = self._find(name)
        key = consumer_name(schedule_id, self.schedules[schedule_id])
        if consumer := self._runs.mesh.journals.consumers.get(key):
            return consumer
        raise NotFound(f"{schedule_id} is not a consumer", hint="akshi-node schedule list")

    async def settle_aside(
        self, name: str, writer: str | None, entry: str | None, *, is_all: bool, drops: bool
    ) -> SettledEntries:
        """Retry or drop entries that a consumer has set aside. Raises NotFound or UsageError."""
        if [writer is not None, entry is not None, is_all].count(True) != 1:
            raise UsageError("expected exactly one of --entry, --writer and --all")
        consumer = self.find_consumer(name)
        return SettledEntries(await self.aside.settle(consumer, writer, entry, drops=drops))

    async def _remove_orphan(self, name: str) -> ScheduleInfo | None:
        """Remove a consumer that is no longer configured, if `name` can only refer to that one."""
        found = [
            orphan
            for orphan in self.reports.orphans()
            if name in (orphan.name, orphan.schedule, agent_of(orphan.schedule))
        ]
        if len(found) != 1 or self._is_configured(name):
            return None
        note = await self._discard(found[0])
        agent, _, old_name = found[0].schedule.partition("/")
        return ScheduleInfo(
            agent, "", "", None, None, "", "", "", old_name, journal=found[0].journal, note=note
        )

    def _is_configured(self, name: str) -> bool:
        return any(name in (known, agent_of(known)) for known in self.schedules)

    def _find_stored(self, name: str) -> StoredSchedule | None:
        """Look up a schedule in the database, unless `name` refers to one in runtime.toml."""
        return None if self._is_configured(name) else self.stored.find(name)

    def _find(self, name: str) -> str:
        """Return the schedule ID for `name`: an ID, or an agent that has only one schedule."""
        if name in self.schedules:
            return name
        agent = agent_of(name)
        candidates = [known for known in self.schedules if agent_of(known) == agent]
        if len(candidates) == 1 and name == agent:
            return candidates[0]
        if not candidates:  # the user may have omitted the agent
            candidates = [known for known in self.schedules if known.endswith(f"/{name}")]
        why = f"agent {agent!r} has no schedule"
        if name == agent:  # the word may also be the name of a schedule, such as r1
            why = f"no schedule is named {name!r}, and {why}"
        if not candidates:
            candidates = [schedule.id for schedule in self.stored.of_agent(agent, limit=8)]
        if candidates:
            why = f"{name!r} does not identify a schedule; choose from: {', '.join(candidates)}"
        raise NotFound(why, hint="akshi-node schedule list")

    def approve(self, name: str) -> ScheduleInfo:
        """Release a job that came from a copy, and return it. Raises NotFound."""
        stored = self.stored.find(name)
        if stored is None or stored.held != COPIED:
            why = f"no schedule named {name[:80]!r} waits for approval"
            raise NotFound(why, hint="akshi-node schedule list")
        if isinstance(stored.rule, Once) and stored.due_ms is None:  # it was overdue in the copy
            stored = replace(stored, rule=Once(self.stored.clock.now_ms()))
        return self.listing.of_stored(replace(self.stored.move(stored), held=""))

    async def run_now(self, name: str, *, skips: bool, repeats: bool = False) -> ScheduleInfo:
        """Let a consumer continue, or else start a task as `start_now` does."""
        if skips and repeats:
            raise UsageError("give only one of --skip and --repeat")
        if not self._find_stored(name) and self.schedules[self._find(name)].entries:
            return await self.consumers.run_now(self._find(name), skips=skips, repeats=repeats)
        if skips or repeats:
            flag = "--skip" if skips else "--repeat"
            raise UsageError(f"{flag} only applies to a schedule with --entries")
        return self.start_now(name)

    def start_now(self, name: str) -> ScheduleInfo:
        """Start a schedule's task now, and return the schedule.

        Raises:
            NotFound: there is no such schedule.
            Denied: the last task has not ended, or the schedule's creator is no longer trusted.
            SubmitRefused: too many tasks wait.
        """
        self._runs.deliver_ended(self.stored.is_taken)  # a watcher must see its previous result
        self._wake()
        if stored := self._find_stored(name):
            if not self.stored.has_agent(stored.agent):
                why = f"this node no longer has the agent {stored.agent}"
                raise NotFound(why, hint=f"akshi-node schedule remove {stored.id}")
            if why := self.stored.obstacle_to(stored):
                hint = f"akshi-node schedule remove {stored.id}"
                raise Denied(f"could not run {stored.id}: {why}", hint=hint)
            self._runs.require_ended(stored.task)
            with self._runs.mesh.transaction(fsync=True):
                self.stored.start(stored)
                started = replace(self.stored.find(stored.id) or stored, held="")
                if stored.held == PAUSED:
                    started = self.stored.move(started)
                elif stored.held == COPIED and not isinstance(stored.rule, Once):
                    started = replace(started, held=COPIED)  # one run does not approve the rest
                elif stored.held:  # this was its one run
                    self.stored.remove(stored)
            return self.listing.of_stored(started)
        schedule_id = self._find(name)
        self._configured.start_now(schedule_id)
        return self.listing.of_configured(schedule_id)


def _check_grants(spec: AgentSpec, journal: str) -> str:
    """Raise Denied unless an agent may read `journal`. Return a note if its runs need approval."""
    if not spec.may_read_journal(journal):
        grant = shlex.quote(f"journal:{journal[:80]}")
        why = f"agent {spec.name} may not read the journal {journal[:80]!r}"
        raise Denied(why, hint=f"akshi-node agents allow {spec.name} {grant}")
    rules = rules_for_unattended(spec, journal)
    options = " --allow ".join(map(shlex.quote, rules))
    note = (
        "labels will stop a run for approval whenever it sends data after reading its entries; "
        "to let it run unattended: "
        f"akshi-node agents labels {spec.name} --allow {options} --release"
    )
    return note if rules else ""


def build(node: NodeContext) -> ScheduleService:
    """Create the schedule service, and register its hooks and background task with `node`."""
    schedules = schedules_of(node.config)
    labels = node.ports.labels
    assert labels is not None, "a running node has labels"
    node.database.create(TABLES)
    if node.home.has_lost_database:
        note_lost_consumers(node.database)
    clock = ScheduleClock(node.database, now_with_sleep)
    runs = RunTracker(
        node.database,
        node.mesh,
        labels,
        posts=lambda: node.posts,
        has_labels=labels.has_labels,
        clock=now,
        announce=lambda who, sentence: node.notify.announce_problem(who, sentence),
        has_quiet_watchers=lambda name: name in node.agents and node.agents[name].is_assistant,
    )
    configured = ConfiguredSchedules(
        runs,
        schedules,
        clock=clock,
        author_of=lambda name: node.agent_keys[name].public_key,
    )
    stored = StoredSchedules(
        runs,
        clock=clock,
        is_own_device=node.trust.is_own_device,
        has_agent=lambda name: node.agent_host.is_configured(name),
        is_configured=lambda schedule_id: schedule_id in configured.schedules,
    )
    editor = ScheduleEditor(
        config_file(node.config, node.home), partial(node.call, node_operations.reload)
    )
    service = ScheduleService(
        node.database,
        ScheduleListing(
            configured,
            stored,
            node.name_of,
            node.tasks.running.why_held,
            node.approvals.is_awaited_by,
        ),
        find_device=node.trust.find,
        wait_grown=node.router.wait_changed,
        editor=editor,
        adder=ScheduleAdder(node, stored),
        spec_of=lambda name: node.agents.get(name),
    )
    _register(node, service)
    return service


def _register(node: NodeContext, service: ScheduleService) -> None:
    stored = service.stored
    node.hooks.on_device_removed.append(stored.device_removed)
    node.hooks.device_changes.append(stored.changes_by)
    node.trust.listen(lambda _before, _after: stored.resume_paused())
    node.agent_added.append(lambda _agent: stored.resume_paused())
    node.schedule = service
    node.warnings.append(service.warnings)
    node.ports.run_terms = service.stored.runs.terms_of
    node.runs.append(service.run)
    node.follow(lambda config: service.change(schedules_of(config)), after_agents=True)


def build_offline(node: StoppedNode) -> StoppedSchedules:
    """Create the schedule service for a stopped node."""
    return StoppedSchedules(node.database)
