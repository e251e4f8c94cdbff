"""[agents.schedule] in runtime.toml: when the node sends an agent a task automatically."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Final

from akshi_mesh.config.model import Config, Name
from akshi_mesh.config.section import Section, WrongValue
from akshi_mesh.features.schedule.times import Cron, Interval, Times
from identity.cbor import Length

TEXT_CHARACTERS_MAX = 8_000  # at most 32 KB, which fit into a task
TEXT_DEFAULT = "Do your scheduled task."
ONE_RULE = 'a schedule needs exactly one rule: every = "15m", cron or on_journal'


@dataclass(frozen=True, slots=True)
class ScheduleConfig:
    """[agents.schedule]: when to start an agent's tasks, and their text.

    The trigger is one of `every`, `cron` and `on_journal`. An invalid trigger is parsed as None, so
    `check` reports a missing one separately.
    """

    every: Interval | None = None
    cron: Cron | None = None
    on_journal: Name | None = None
    text: Annotated[str, Length(1, TEXT_CHARACTERS_MAX)] = TEXT_DEFAULT

    def __post_init__(self) -> None:
        if sum(rule is not None for rule in (self.every, self.cron, self.on_journal)) > 1:
            raise WrongValue(why=ONE_RULE)

    @property
    def times(self) -> Times | None:
        """The schedule's due times, or None if it is triggered by a journal."""
        return self.every or self.cron

    def __str__(self) -> str:
        return str(self.times or f"on journal {self.on_journal}")


SECTIONS: Final[Mapping[str, type]] = {}
AGENT_SECTIONS: Final = {"schedule": ScheduleConfig}


def check(root: Section, config: Config) -> None:
    """Report schedules that have no trigger, or are triggered by an unknown journal."""
    # Each agent has a journal with its own name.
    known = {journal.name for journal in config.journals} | {spec.name for spec in config.agents}
    schedules = config.of_agents(ScheduleConfig)
    for number, spec in enumerate(config.agents):
        schedule = schedules.get(spec.name)
        if schedule is None:
            continue
        journal = schedule.on_journal
        if schedule.times is None and journal is None:
            root.wrong("agents", number, "schedule", why=ONE_RULE)
        elif journal is not None and journal not in known:
            why = f'no journal {journal!r}; add [[journals]] name = "{journal}"'
            root.wrong("agents", number, "schedule", "on_journal", why=why)
