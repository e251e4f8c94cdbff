"""Operations to add, list and remove schedules, and to trigger one immediately."""

import hashlib
import json
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Literal

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.options import Argument, Option
from akshi_mesh.api.shapes import AddOutcome

if TYPE_CHECKING:
    from akshi_mesh.features.schedule.service import ScheduleService, StoppedSchedules


@dataclass(frozen=True, slots=True)
class ScheduleInfo:
    """A schedule, and its last task.

    Attributes:
        rule: such as ``every 15m``, ``cron 0 7 * * mon-fri`` or ``on journal notes``.
        text: the text of each task.
        next_ms: when the next task is due; None for a journal trigger, or if it never is.
        last_ms: when the last task was started, or None.
        task: the last task's ID, or empty.
        state: the last task's A2A state; empty if the task is no longer stored.
        why: why the last task failed, or is waiting for `task resume`.
        name: the name in [[agents.schedules]]; empty for an [agents.schedule].
        notify: which runs notify the owner; empty if [notify] decides.
        kind: ``remind`` sends `text` itself, ``run`` sends it to the agent, and ``watch`` is a run
            that reports only news.
        conversation: the context ID of the conversation that gets the results, or empty.
        creator: the device from which the owner asked an agent for the schedule, ``self`` for
            this one; empty if the owner added it directly.
        timezone: the schedule's time zone, or empty for the machine's.
        journal: the journal whose entries a consumer (`--entries`) handles; otherwise empty.
        backlog: how many entries a consumer has yet to handle; None for other schedules.
        problem: why a consumer has stopped and how to continue, or empty.
        note: a warning from the command, such as what was skipped or discarded; or empty.
        waits_for: what delays a consumer: ``budget``, ``rate``, ``outage``, ``file`` or nothing.
        set_aside: how many entries a consumer has set aside. They are not part of `backlog`.
        on_failure: ``stop`` or ``set-aside`` for a consumer; otherwise empty.
        batch: a consumer's `--batch`, or None.
    """

    agent: str
    rule: str
    text: str
    next_ms: int | None
    last_ms: int | None
    task: str
    state: str
    why: str
    name: str = ""
    notify: str = ""
    kind: str = "run"
    conversation: str = ""
    creator: str = ""
    timezone: str = ""
    journal: str = ""
    backlog: int | None = None
    problem: str = ""
    note: str = ""
    waits_for: str = ""
    set_aside: int = 0
    on_failure: str = ""
    batch: int | None = None


@dataclass(frozen=True, slots=True)
class SetAsideEntry:
    """A journal entry that a consumer has set aside.

    Attributes:
        writer: the name or DID of the node that wrote it.
        why: the last line of its task's error.
        is_retrying: it waits for another try.
    """

    id: str
    place: str
    writer: str
    at_ms: int
    tag: str
    text: str
    why: str
    is_retrying: bool


@dataclass(frozen=True, slots=True)
class SettledEntries:
    """How many entries were dropped, or will be retried."""

    entries: int


def fingerprint(info: ScheduleInfo) -> str:
    """Hash what a schedule does and when. Its name alone may later belong to another schedule."""
    once_ms = info.next_ms if info.rule == "once" else None
    what = [info.agent, info.name, info.kind, info.text, info.conversation, info.creator]
    return hashlib.sha256(json.dumps([what, info.rule, once_ms]).encode()).hexdigest()


def why_suspended(suspension: Literal["held", "paused"], reason: str) -> str:
    """Return the `ScheduleInfo.why` of a schedule that is not running. See `suspension_of`."""
    return f"{suspension}: {reason}"


def suspension_of(info: ScheduleInfo) -> str:
    """Return "held" or "paused" if `why_suspended` wrote `info.why`, or else an empty string."""
    prefix, colon, _ = info.why.partition(":")
    return prefix if colon and prefix in ("held", "paused") else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class CopiedSchedule:
    """A schedule as another device stored it in its database."""

    name: str
    kind: Literal["remind", "run", "watch"]
    rule: str
    timezone: str
    text: str
    conversation: str
    creator: bytes
    is_by_agent: bool
    is_silent: bool
    label: str | None
    scope: bytes | None
    due_ms: int | None
    typed_urls: str | None
    has_baseline: bool | None


ScheduleName = Annotated[str, Argument("AGENT", help="AGENT/NAME if it has several schedules.")]
Notify = Literal["failure", "always", "never"]
OnFailure = Annotated[
    Literal["stop", "set-aside"] | None,
    "What a consumer does at an entry that fails. A new consumer stops by default.",
]
EachEntry = Annotated[
    bool, "Give the agent each entry of the journal once, in task.entries. Needs no TEXT."
]
BatchSize = Annotated[
    int | None, Option(min=1, max=4_096, help="The most entries that a consumer's task gets.")
]
IntoConversation = Annotated[
    str | None, Option(metavar="NAME", help="Deliver the results into this conversation.")
]
PaidRetries = Annotated[
    int | None,
    Option(min=0, max=1_000, help="Stop a consumer after this many retries that cost money."),
]
Writer = Annotated[str | None, Option(metavar="NODE", help="Only the entries of this node.")]
EntryId = Annotated[str | None, Option(metavar="ID", help="Only this entry.")]
AllEntries = Annotated[bool, "All entries that were set aside."]
SKIP_S = 60.0  # a consumer may first have to find the entry
RELOAD_S = 120.0  # a reload also applies other pending edits, which may start agents

operations = Operations("schedule")


@operations.reads()
async def list_(
    schedule: ScheduleService,
    *,
    limit: Annotated[int | None, Option(min=1, help="Maximum number of schedules.")] = None,
    agent: Annotated[str | None, "Only this agent's schedules."] = None,
) -> list[ScheduleInfo]:
    """List each schedule, its next task, and how its last one ended.

    Example: akshi-node schedule list
    """
    return schedule.all(limit) if agent is None else schedule.of_agent(agent, limit)


@operations.reads()
async def consumers(schedule: ScheduleService, journal: str) -> list[ScheduleInfo]:
    """List the consumers of a journal, with their backlogs."""
    return schedule.consumers_of(journal)


@operations.reads()
async def next_reminders(
    schedule: ScheduleService, *, limit: Annotated[int, Option(min=1, max=100)] = 5
) -> list[ScheduleInfo]:
    """Return the reminders that are due next, leaving out paused ones."""
    reminders = map(schedule.listing.of_stored, schedule.stored.next_reminders(limit))
    return [reminder for reminder in reminders if reminder.next_ms is not None]


@operations.changes(timeout_s=SKIP_S)
async def run(
    schedule: ScheduleService,
    agent: ScheduleName,
    *,
    skip: Annotated[bool, "Pass over the entry at which a consumer has stopped or waits."] = False,
    repeat: Annotated[bool, "After a restore, let additions and changes repeat."] = False,
) -> ScheduleInfo:
    """Start an agent's scheduled task now, without changing the schedule.

    A one-time task that is held is removed once it has started. A paused watcher resumes, and a
    consumer that has stopped tries again. If a restored consumer may repeat additions to records,
    it needs --repeat, or --skip to pass over all entries that wait.

    Example: akshi-node schedule run digest
    """
    return await schedule.run_now(agent, skips=skip, repeats=repeat)


@operations.changes()
async def approve(schedule: ScheduleService, agent: ScheduleName) -> ScheduleInfo:
    """Let a job that `restore --data-only` has added run at its times.

    A one-time job that is overdue starts now.

    Example: akshi-node schedule approve assistant/r3
    """
    return schedule.approve(agent)


@operations.changes()
async def add_copied(
    schedule: ScheduleService,
    agent: str,
    device: bytes,
    copied: CopiedSchedule,
    *,
    is_preview: bool,
) -> AddOutcome:
    """Add a schedule from a copy of `device`. With `is_preview`, only return what would happen."""
    assert schedule.adder is not None, "the node is running"
    return schedule.adder.add(agent, device, copied, is_preview=is_preview)


@operations.changes(timeout_s=RELOAD_S)
async def add(
    schedule: ScheduleService,
    agent: str,
    text: Annotated[
        str, Argument("TEXT", help="The prompt; - reads it from stdin.", form="text")
    ] = "",
    *,
    at: Annotated[
        str | None, Option(metavar="TIME", help='Once, such as 18:30, "friday 9:00" or "in 20m".')
    ] = None,
    cron: Annotated[
        str | None, Option(metavar="FIELDS", help="Minute, hour, day, month and weekday.")
    ] = None,
    every: Annotated[
        str | None,
        Option(metavar="DURATION", help='An interval or days, such as 15m or "Tuesday at 7pm".'),
    ] = None,
    on_journal: Annotated[
        str | None, Option(metavar="JOURNAL", help="Run when this journal gets new entries.")
    ] = None,
    timezone: Annotated[
        str | None, Option(metavar="ZONE", help="For times of day. Defaults to the machine's.")
    ] = None,
    name: Annotated[str | None, "The schedule's name. Defaults to a number."] = None,
    notify: Annotated[Notify, "Which runs send you a notification."] = "failure",
    conversation: IntoConversation = None,
    device: Annotated[
        str | None,
        Option(metavar="NODE", help="The device of yours that started the conversation."),
    ] = None,
    remind: Annotated[bool, "Send you TEXT itself, without running the agent."] = False,
    watch: Annotated[bool, "Show each run its last result, and deliver only news."] = False,
    entries: EachEntry = False,
    from_now: Annotated[bool, "With --entries, leave out the entries that are here now."] = False,
    on_failure: OnFailure = None,
    batch: BatchSize = None,
    erasures: Annotated[bool, "With --entries, report erased entries in task.erasures."] = False,
    paid_retries: PaidRetries = None,
) -> ScheduleInfo:
    """Send an agent a prompt on a schedule, or set a reminder.

    An agent can have several schedules. By default, you are notified once when a schedule starts to
    fail, and once when it recovers. With --at, --remind or --watch, the conversation defaults to
    `scheduled`.

    Example: akshi-node schedule add assistant "Plan my day" --cron "0 7 * * *"
    """
    from akshi_mesh.features.schedule.options import AddOptions

    options = AddOptions(
        name=name,
        at=at,
        cron=cron,
        every=every,
        on_journal=on_journal,
        timezone=timezone,
        text=text,
        notify=notify,
        conversation=conversation,
        remind=remind,
        watch=watch,
        entries=entries,
        from_now=from_now,
        on_failure=on_failure,
        batch=batch,
        erasures=erasures,
        paid_retries=paid_retries,
    )
    return await schedule.add(agent, options, device=device)


@operations.changes(timeout_s=RELOAD_S)
async def change(
    schedule: ScheduleService,
    agent: ScheduleName,
    *,
    text: Annotated[str | None, "The prompt."] = None,
    notify: Annotated[Notify | None, "Which runs send you a notification."] = None,
    on_failure: OnFailure = None,
    batch: BatchSize = None,
    erasures: Annotated[bool, "Start to report erased entries in task.erasures."] = False,
    paid_retries: PaidRetries = None,
) -> ScheduleInfo:
    """Change a schedule's options. A consumer keeps its progress.

    Example: akshi-node schedule change monitor --on-failure set-aside
    """
    values = {"text": text, "notify": notify, "on_failure": on_failure, "batch": batch}
    values["erasures"] = erasures or None
    values["paid_retries"] = paid_retries
    given = {key: value for key, value in values.items() if value is not None}
    return await schedule.change_options(agent, given)


@operations.reads()
async def aside(
    schedule: ScheduleService,
    agent: ScheduleName,
    *,
    writer: Writer = None,
    limit: Annotated[int, Option(min=1, help="Maximum number of entries.")] = 1_000,
) -> list[SetAsideEntry]:
    """List the entries that a consumer has set aside, and why.

    Example: akshi-node schedule aside monitor
    """
    return await schedule.aside.describe(schedule.find_consumer(agent), writer, limit)


@operations.changes()
async def retry(
    schedule: ScheduleService,
    agent: ScheduleName,
    *,
    entry: EntryId = None,
    writer: Writer = None,
    all: AllEntries = False,
) -> SettledEntries:
    """Retry entries that a consumer has set aside.

    Example: akshi-node schedule retry monitor --writer east
    """
    return await schedule.settle_aside(agent, writer, entry, is_all=all, drops=False)


@operations.changes(erases=True)
async def drop(
    schedule: ScheduleService,
    agent: ScheduleName,
    *,
    entry: EntryId = None,
    writer: Writer = None,
    all: AllEntries = False,
) -> SettledEntries:
    """Give up on entries that a consumer has set aside. The journal keeps them.

    Example: akshi-node schedule drop monitor --writer east
    """
    return await schedule.settle_aside(agent, writer, entry, is_all=all, drops=True)


@operations.changes(timeout_s=RELOAD_S, erases=True)
async def remove(schedule: ScheduleService, agent: ScheduleName) -> ScheduleInfo:
    """Remove a schedule. A task that it has started continues.

    A consumer's progress is deleted, with the entries that it has set aside, so a new one would
    handle all entries again. To change its options, use `schedule change`.

    Example: akshi-node schedule remove assistant/morning
    """
    return await schedule.remove(agent)


@operations.changes(timeout_s=RELOAD_S, erases=True)
async def remove_shown(schedule: ScheduleService, agent: str, shown: str) -> ScheduleInfo:
    """Remove a schedule, unless it has changed since it had the fingerprint `shown`."""
    return await schedule.remove_shown(agent, shown)


@operations.reads(offline=True)
async def count_stored(schedule: StoppedSchedules, agent: str) -> int:
    """Return how many schedules an agent has outside runtime.toml, including reminders."""
    return schedule.count_stored(agent)


@operations.changes(offline=True, erases=True)
async def clear(schedule: StoppedSchedules, agent: str) -> int:
    """Delete an agent's schedules outside runtime.toml, and return how many there were."""
    return schedule.clear(agent)
