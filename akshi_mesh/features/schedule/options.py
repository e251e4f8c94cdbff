"""Validate the options of `schedule add`, and turn them into a schedule."""

import re
from dataclasses import asdict, dataclass, field
from typing import Final, Literal

from akshi_mesh.errors import UsageError
from akshi_mesh.features.schedule.config import TEXT_CHARACTERS_MAX
from akshi_mesh.features.schedule.moments import Once
from akshi_mesh.features.schedule.repeats import parse_repeat
from akshi_mesh.features.schedule.rows import Rule, StoredSchedule
from akshi_mesh.features.schedule.times import Cron, Interval, Recurrence
from akshi_mesh.process.machine_clock import wall_ms
from sandbox.errors import MalformedInput
from sandbox.rules.names import NAME_PATTERN
from sandbox.rules.time_zone import LOCAL, zone_named
from sync.tasks.device_context import DeviceContext

CONVERSATION_DEFAULT: Final = "scheduled"
CONVERSATION_CHARS_MAX: Final = 72  # with a device's key, the longest context ID
NEEDS_ENTRIES: Final = (
    "--on-failure, --batch and --paid-retries only apply to a schedule with --entries"
)
_ZONE_NEEDS_CLOCK: Final = (
    "--timezone only applies with --cron or --at, or a time of day in --every"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class AddOptions:
    """The options of `schedule add`. The constructor raises a UsageError that names a wrong one."""

    name: str | None
    at: str | None
    cron: str | None
    every: str | None
    on_journal: str | None
    timezone: str | None
    text: str
    notify: Literal["failure", "always", "never"]
    conversation: str | None
    remind: bool
    watch: bool
    entries: bool = False
    from_now: bool = False
    on_failure: str | None = None
    batch: int | None = None
    erasures: bool = False
    paid_retries: int | None = None
    now_ms: int = field(default_factory=wall_ms)

    def __post_init__(self) -> None:
        self._check_combination()
        if self.name is not None and not NAME_PATTERN.fullmatch(self.name):
            similar = "-".join(re.findall(r"\w+", self.name, re.ASCII))
            example = similar if NAME_PATTERN.fullmatch(similar) else "morning-report"
            raise UsageError(
                f"--name {self.name[:64]!r}: expected 1 to 64 letters, digits, _, . or -",
                hint=f"use --name {example}",
            )
        if self.conversation is not None and not (
            0 < len(self.conversation) <= CONVERSATION_CHARS_MAX
        ):
            raise UsageError(f"--conversation: expected 1 to {CONVERSATION_CHARS_MAX} characters")
        parsers = (("cron", Cron.parse), ("timezone", zone_named), ("every", self._parse_every))
        for key, parse in parsers:
            try:
                if (value := getattr(self, key)) is not None:
                    parse(value)
            except MalformedInput as malformed:
                raise UsageError(f"--{key}: {malformed}") from malformed

    def _parse_every(self, text: str) -> Rule:
        if re.fullmatch(r"[-+\d.]+ ?[a-z]*|", text):  # a duration has its own error message
            rule: Rule = Interval.parse(text)
        else:
            rule = parse_repeat(f"every {text}", self.now_ms, zone_named(self.timezone or LOCAL))
        if isinstance(rule, Interval) and self.timezone is not None:
            raise UsageError(_ZONE_NEEDS_CLOCK)
        return rule

    def _check_combination(self) -> None:
        rules = (self.at, self.cron, self.every, self.on_journal)
        if sum(rule is not None for rule in rules) != 1:
            raise UsageError("expected exactly one of --at, --cron, --every and --on-journal")
        if self.timezone is not None and self.on_journal is not None:
            raise UsageError(_ZONE_NEEDS_CLOCK)
        if self.remind and (self.watch or self.on_journal is not None):
            raise UsageError("--remind cannot be combined with --watch or --on-journal")
        if self.entries and self.on_journal is None:
            raise UsageError("--entries needs --on-journal")
        if self.from_now and not self.entries:
            raise UsageError("--from-now only applies with --entries")
        if self.erasures and not self.entries:
            raise UsageError("--erasures only applies with --entries")
        if (self.on_failure or self.batch or self.paid_retries is not None) and not self.entries:
            raise UsageError(NEEDS_ENTRIES)
        if self.watch and self.at is not None:
            raise UsageError("a watcher must repeat", hint="use --every or --cron instead of --at")

    @property
    def is_stored(self) -> bool:
        """Whether the schedule belongs in the database rather than in runtime.toml."""
        has_start = self.every is not None and isinstance(self._parse_every(self.every), Recurrence)
        return self.at is not None or self.remind or has_start

    def table(self, device: bytes, *, me: bytes) -> dict[str, object]:
        """Return the [[agents.schedules]] table. `device` started the conversation."""
        given = asdict(self).items()
        table = {key: value for key, value in given if value is not None and value is not False}
        del table["now_ms"]
        if self.entries and not self.text:
            del table["text"]
        if self.every is not None:
            del table["every"]
            key, _, value = str(self._parse_every(self.every)).partition(" ")
            table[key] = value
        if self.conversation is not None or self.watch:
            table["conversation"] = self._context(device).at(me)
        return table

    def stored(self, agent: str, device: bytes, *, me: bytes, now_ms: int) -> StoredSchedule:
        """Return the schedule for the database. `device` started the conversation."""
        if not self.text.strip() or len(self.text) > TEXT_CHARACTERS_MAX:
            raise UsageError(f"expected a text of 1 to {TEXT_CHARACTERS_MAX} characters")
        return StoredSchedule(
            agent=agent,
            name=self.name or "",
            kind="remind" if self.remind else "watch" if self.watch else "run",
            rule=self._rule(now_ms),
            timezone=self.timezone or "",
            text=self.text,
            conversation=self._context(device),
            creator=me,
            is_silent=self.notify == "never",
        )

    def _context(self, device: bytes) -> DeviceContext:
        name = self.conversation or CONVERSATION_DEFAULT
        return DeviceContext.parse(name) or DeviceContext(device, name)

    def _rule(self, now_ms: int) -> Rule:
        if self.at is None:
            return Cron.parse(self.cron) if self.cron else self._parse_every(self.every or "")
        try:
            return Once.parse(self.at, now_ms, zone_named(self.timezone or LOCAL))
        except MalformedInput as malformed:
            raise UsageError(f"--at {malformed}") from malformed
