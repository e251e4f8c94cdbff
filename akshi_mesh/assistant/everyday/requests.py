"""The format of a file of everyday requests."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import tomli

# The requests on which the assistant's prompts and tool descriptions were tuned.
TUNING: Final = Path(__file__).with_name("tuning.toml")
NEW_CONVERSATION: Final = "/new"
WEBSITE_PLACEHOLDER: Final = "SITE"


@dataclass(frozen=True, slots=True)
class ExpectedSchedule:
    """A schedule that must exist afterwards.

    Attributes:
        text: A pattern for its text.
        at: When a one-time schedule is due, relative to the request. The forms are:

                +30m         in 30 minutes
                +1d 09:00    at 09:00 in 1 day; `+0d` is today
                tue 09:00    at 09:00 on the next Tuesday
                15th 09:00   at 09:00 on the next 15th of a month; the suffix is always `th`
                03-14 09:00  at 09:00 on the next March 14

            The last three forms never mean today.
        repeats: For a repeating schedule, a pattern for the node's description of its rule.
        kind: `remind`, `run` or `watch`.
    """

    text: str
    at: str = ""
    repeats: str = ""
    kind: str = "remind"


@dataclass(frozen=True, slots=True)
class EverydayRequest:
    """The owner's messages, and the state that must result. Nothing else may change.

    Patterns are regular expressions, which are searched for in any letter case. A pattern that
    starts with `!` must not be found.

    Attributes:
        say: The owner's messages. `/new` starts another conversation, and `SITE` stands for the
            address of a website with `pages`.
        is_short: Whether `models test --assistant` includes it.
        reminders: The time (see `ExpectedSchedule.at`) of each existing reminder, by its text.
        files: The text of the files in the notes folder, by name.
        pages: The HTML of pages on the website, by path. Every web search finds them.
        answer: Patterns for the last answer.
        schedules: All schedules afterwards, including the existing reminders that remain.
        facts: Patterns for the stored facts. Without any, the assistant may store what it likes.
        notes: Patterns for each note that changes, by its name, or by `*` for one new note.
        attached: Patterns for the name and text of the files in the last answer.
    """

    name: str
    say: list[str]
    is_short: bool = False
    reminders: dict[str, str] = field(default_factory=dict)
    files: dict[str, str] = field(default_factory=dict)
    pages: dict[str, str] = field(default_factory=dict)
    answer: list[str] = field(default_factory=list)
    schedules: list[ExpectedSchedule] = field(default_factory=list)
    facts: list[str] = field(default_factory=list)
    notes: dict[str, list[str]] = field(default_factory=dict)
    attached: list[str] = field(default_factory=list)


def load_requests(path: Path) -> list[EverydayRequest]:
    """Read a TOML file that has one table for each request."""
    requests = []
    for name, table in tomli.loads(path.read_text("utf-8")).items():
        schedules = [ExpectedSchedule(**entry) for entry in table.pop("schedules", [])]
        requests.append(EverydayRequest(name, schedules=schedules, **table))
    return requests
