"""Schedules in runtime.toml: when the node sends an agent a task automatically.

An agent may have one [agents.schedule], whose ID is the agent's name, and several
[[agents.schedules]], whose IDs are AGENT/NAME.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import tzinfo
from typing import Annotated, Final, Literal, cast

from akshi_mesh.config.model import Config, Name
from akshi_mesh.config.section import Distinct, Section, WrongValue
from akshi_mesh.features.schedule.times import Cron, Interval, Times, parse_repeating
from identity.cbor import Length
from sandbox.errors import MalformedInput
from sandbox.rules.time_zone import LOCAL, zone_named
from sync.journal.consumers import ENTRIES_MAX
from sync.tasks.messages import NAME_CHARACTERS_MAX

TEXT_CHARACTERS_MAX = 8_000  # at most 32 KB, which fit into a task
SCHEDULES_MAX = 64  # per agent; each is checked on every poll
PAID_RETRIES_LIMIT = 1_000  # six weeks of hourly retries
TEXT_DEFAULT = "Do your scheduled task."
ONE_RULE = 'a schedule needs exactly one rule: every = "15m", cron or on_journal'
_ON_JOURNAL = "on journal "


@dataclass(frozen=True, slots=True)
class ScheduleConfig:
    """[agents.schedule]: when to send an agent a task automatically, and the task's text.

    The trigger is exactly one of `every`, `cron` and `on_journal`. The constructor rejects several
    triggers. It accepts none, because an invalid trigger is parsed as None; the module's `check`
    reports that case.
    """

    #: An interval such as `"15m"` or `"1h30m"`, from 1 s to 366 days.
    every: Interval | None = None
    #: Minute, hour, day of the month, month and day of the week.
    cron: Cron | None = None
    #: Run when anyone except the agent writes to this journal. Without `entries`, it must be in
    #: `[[journals]]`, or be an agent's.
    on_journal: Name | None = None
    #: The task's message.
    text: Annotated[str, Length(1, TEXT_CHARACTERS_MAX)] = TEXT_DEFAULT
    #: The IANA time zone of `cron`. Default: the machine's
    timezone: str | None = None
    #: Notify on the first failure and on recovery; also on every success; or never. With
    #: `conversation`, each message is announced unless this is `"never"`. Default: as `[notify]`
    #: says
    notify: Literal["failure", "always", "never"] | None = None
    #: Deliver each result and failure [into this
    #: conversation](../howto/assistant.md#get-reminders-briefings-and-alerts).
    conversation: Annotated[str | None, Length(1, NAME_CHARACTERS_MAX)] = None
    #: With `conversation`, show each run the last delivered result, and deliver only news.
    watch: bool = False
    #: Let a run [wait for an unreachable model](../spec/schedules.md#runs).
    wait_for_model: bool = True
    #: Give the agent [each entry of `on_journal` once](../spec/consumers.md).
    entries: bool = False
    #: With `entries`, leave out those that exist when the consumer is created.
    from_now: bool = False
    #: With `entries`, what happens at [an entry that fails](../spec/consumers.md#failures).
    on_failure: Literal["stop", "set-aside"] = "stop"
    #: With `entries`, the most entries per task, up to {ENTRIES_MAX}.
    batch: int | None = None
    #: With `entries`, also [report erased entries](../spec/consumers.md#erased-entries).
    erasures: bool = False
    #: With `entries`, stop after this many [retries that cost
    #: money](../spec/consumers.md#failures), up to {PAID_RETRIES_LIMIT}. Default: 3 per entry, and
    #: no limit in an outage
    paid_retries: int | None = None

    def __post_init__(self) -> None:
        if sum(rule is not None for rule in (self.every, self.cron, self.on_journal)) > 1:
            raise WrongValue(why=ONE_RULE)
        if self.entries and (self.every or self.cron):
            raise WrongValue("entries", why='entries needs a journal: on_journal = "NAME"')
        if (self.from_now or self.erasures) and not self.entries:
            key = "from_now" if self.from_now else "erasures"
            raise WrongValue(key, why=f"{key} only applies with entries = true")
        for key in ("batch", "paid_retries"):
            if getattr(self, key) is not None and not self.entries:
                raise WrongValue(key, why=f"{key} only applies with entries = true")
        if self.on_failure != "stop" and not self.entries:
            raise WrongValue("on_failure", why="on_failure only applies with entries = true")
        if self.paid_retries is not None and not 0 <= self.paid_retries <= PAID_RETRIES_LIMIT:
            raise WrongValue("paid_retries", why=f"expected 0 to {PAID_RETRIES_LIMIT} retries")
        if self.batch is not None and not 1 <= self.batch <= ENTRIES_MAX:
            raise WrongValue("batch", why=f"expected 1 to {ENTRIES_MAX} entries")
        if self.watch and self.conversation is None:
            raise WrongValue(
                "watch", why='a watcher needs a place to report: conversation = "NAME"'
            )
        if self.timezone is None:
            return
        if self.every or self.on_journal:
            raise WrongValue("timezone", why="timezone only applies to cron; remove it")
        try:
            zone_named(self.timezone)
        except MalformedInput as unknown:
            raise WrongValue("timezone", why=unknown.why) from unknown

    @property
    def zone(self) -> tzinfo | None:
        """The time zone of `cron`, or None for the machine's."""
        return zone_named(self.timezone or LOCAL)

    @property
    def times(self) -> Times | None:
        """The schedule's due times, or None if it is triggered by a journal."""
        return self.every or self.cron

    def __str__(self) -> str:
        """Return the trigger and its time zone. This text is stored; see `parse_trigger`."""
        rule = str(self.times or f"{_ON_JOURNAL}{self.on_journal}")
        if self.entries:
            return f"{rule}, each entry"
        return f"{rule} ({self.timezone})" if self.timezone else rule

    @staticmethod
    def parse_trigger(text: str) -> tuple[Times | None, str | None]:
        """Return the `times` and the `timezone` of the schedule whose `str` is `text`."""
        if text.startswith(_ON_JOURNAL):
            return None, None
        rule, _, timezone = text.removesuffix(")").partition(" (")
        return parse_repeating(rule), timezone or None


@dataclass(frozen=True, slots=True, kw_only=True)
class NamedSchedule(ScheduleConfig):
    """[[agents.schedules]]: one of an agent's schedules."""

    #: Only in `[[agents.schedules]]`. Commands take `AGENT/NAME`.
    name: Name


_Named = Annotated[tuple[NamedSchedule, ...], Length(0, SCHEDULES_MAX), Distinct("name")]


SECTIONS: Final[Mapping[str, type]] = {}
AGENT_SECTIONS: Final = {"schedule": ScheduleConfig, "schedules": _Named}


def schedules_of(config: Config) -> dict[str, ScheduleConfig]:
    """Return the schedules of all agents, by ID."""
    schedules = config.of_agents(ScheduleConfig)
    for spec in config.agents:
        for schedule in _named(config, spec.name):
            schedules[f"{spec.name}/{schedule.name}"] = schedule
    return schedules


def agent_of(schedule_id: str) -> str:
    """Return the name of the agent that a schedule belongs to."""
    return schedule_id.partition("/")[0]


def consumer_name(schedule_id: str, schedule: ScheduleConfig) -> str:
    """Return the name under which a consumer's progress is stored, or "" for other schedules.

    It omits the schedule's name, so that renaming the schedule repeats nothing.
    """
    return f"{agent_of(schedule_id)}:{schedule.on_journal}" if schedule.entries else ""


def _named(config: Config, agent: str) -> tuple[NamedSchedule, ...]:
    by_agent = config.agent_sections.get(cast(type, _Named), {})
    return cast(tuple[NamedSchedule, ...], by_agent.get(agent, ()))


def check(root: Section, config: Config) -> None:
    """Report schedules that have no trigger, or are triggered by an unknown journal."""
    # Each agent has a journal with its own name.
    known = {journal.name for journal in config.journals} | {spec.name for spec in config.agents}
    unnamed = config.of_agents(ScheduleConfig)
    tables: dict[tuple[str | int, ...], ScheduleConfig] = {}
    for number, spec in enumerate(config.agents):
        if spec.name in unnamed:
            tables["agents", number, "schedule"] = unnamed[spec.name]
        for index, named in enumerate(_named(config, spec.name)):
            tables["agents", number, "schedules", index] = named
    consumed = set()
    for path, schedule in tables.items():
        journal = schedule.on_journal
        if schedule.times is None and journal is None:
            root.wrong(*path, why=ONE_RULE)
        elif schedule.entries:
            if (path[1], journal) in consumed:
                why = f"another schedule already gives this agent the entries of {journal!r}"
                root.wrong(*path, "entries", why=why)
            consumed.add((path[1], journal))
        elif journal is not None and journal not in known:
            why = f'no journal {journal!r}; add [[journals]] name = "{journal}"'
            root.wrong(*path, "on_journal", why=why)
