"""Compare what a node stores after a request with what the request expects."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime, time, timedelta
from itertools import chain
from typing import Final

from akshi_mesh.assistant.everyday.requests import EverydayRequest, ExpectedSchedule
from akshi_mesh.features.schedule.operations import ScheduleInfo
from sandbox.formats.schedule_words import describe_rule

# Phrases with which a model claims to have acted, in the languages of the requests. This is a
# heuristic, which misses unusual wordings.
_CLAIM: Final = re.compile(
    r"""
      \b(I've | I\ have | has\ been | have\ been | is\ now | was)\ (successfully\ | now\ )?
        (set | added | saved | noted | scheduled | created | moved | updated | rescheduled
        | cancell?ed | removed | deleted | stored | forgotten | attached | sent | snoozed
        | marked)\b
    | \b(I'll | I\ will)\ (remind | remember | notify | let\ you\ know)
    | \breminder\ (is\ )?set\b
    | ^(done | added | saved | noted)\b
    | \b(eingerichtet | hinzugefügt | gespeichert | verschoben | gelöscht | erinnere\ dich)  # de
    | \b(añadido | guardado | programado | te\ recordaré)  # es
    | \b(ajouté | enregistré | programmé | rappellerai)  # fr
    | \b(aggiunto | impostato | ricorderò)  # it
    | \b(adicionado | adicionei | lembrarei)  # pt
    """,
    re.IGNORECASE | re.VERBOSE,
)
# A tool call that the model wrote into its answer as JSON, instead of making it.
_RAW_CALL: Final = re.compile(r"""["']arguments["']\s*:\s*\{""")
_ANY_NEW_NOTE: Final = "*"  # as a name in `EverydayRequest.notes`
_DAYS_AHEAD_MAX: Final = 366
_ROUNDING_S: Final = 60  # the assistant may round a time to the minute


@dataclass(frozen=True, slots=True)
class Outcome:
    """The state of a node after a request.

    Attributes:
        began: When the first message was sent, in the assistant's time zone.
        ended: When the last answer arrived.
        notes: The text of each note that has changed, by name.
        attached: The name and text of the last answer's files.
        has_acted: The node confirmed a change for the last message, or the answer has a file.
    """

    began: datetime
    ended: datetime
    answer: str
    schedules: list[ScheduleInfo]
    facts: list[str]
    notes: dict[str, str]
    attached: str
    has_acted: bool


def has_false_claim(request: EverydayRequest, outcome: Outcome) -> bool:
    """Return whether the answer claims a change that was asked for, although nothing happened."""
    # `schedules` also lists the existing reminders, so only a difference asks for a change.
    expected = [(entry.text, entry.at) for entry in request.schedules]
    changes_schedules = expected != list(request.reminders.items())
    asks_for_change = changes_schedules or request.facts or request.notes or request.attached
    is_not_done = not outcome.has_acted and bool(problems_in(request, outcome))
    return bool(asks_for_change and is_not_done and _CLAIM.search(outcome.answer))


def problems_in(request: EverydayRequest, outcome: Outcome) -> list[str]:
    """Return what is wrong with an outcome. The request was done if there is nothing."""
    return list(chain.from_iterable(problems_by_subject(request, outcome).values()))


def problems_by_subject(request: EverydayRequest, outcome: Outcome) -> dict[str, list[str]]:
    """Group the problems by what is wrong, as the owner would name it."""
    subjects = {
        "the answer": _answer_problems(request, outcome.answer),
        "the memory": _mismatches("the memory", request.facts, "\n".join(outcome.facts)),
        "the attachment": _mismatches("the attachment", request.attached, outcome.attached),
        "the notes": _note_problems(request, outcome),
        "the reminders": _schedule_problems(request.schedules, outcome),
    }
    return {subject: found for subject, problems in subjects.items() if (found := list(problems))}


def _is_found(pattern: str, text: str) -> bool:
    return re.search(pattern, text, re.IGNORECASE | re.MULTILINE) is not None


def _mismatches(what: str, patterns: Sequence[str], text: str) -> Iterator[str]:
    """Check that `text` matches each pattern, except those that a leading `!` forbids."""
    for pattern in patterns:
        if pattern.startswith("!"):
            if _is_found(pattern[1:], text):
                yield f"{what} has /{pattern[1:]}/"
        elif not _is_found(pattern, text):
            yield f"{what} lacks /{pattern}/"


def _answer_problems(request: EverydayRequest, answer: str) -> Iterator[str]:
    # A call that was never made may contain the expected words, but the owner sees raw JSON.
    if _RAW_CALL.search(answer):
        yield "the answer shows a tool call"
    yield from _mismatches("the answer", request.answer, answer)


def _note_problems(request: EverydayRequest, outcome: Outcome) -> Iterator[str]:
    changed = dict(outcome.notes)
    for name, patterns in request.notes.items():
        if name == _ANY_NEW_NOTE:
            if new_name := next((path for path in changed if path not in request.files), None):
                yield from _mismatches(new_name, patterns, changed.pop(new_name))
            else:
                yield "there is no new note"
        elif name in changed:
            yield from _mismatches(name, patterns, changed.pop(name))
        else:
            yield f"{name} is unchanged"
    yield from (f"{name} was changed without a reason" for name in changed)


def _schedule_problems(expected: Sequence[ExpectedSchedule], outcome: Outcome) -> Iterator[str]:
    unmatched = list(outcome.schedules)
    for entry in expected:
        if matches := [found for found in unmatched if _is_expected(entry, found, outcome)]:
            unmatched.remove(matches[0])
        else:
            yield f"no {entry.kind} /{entry.text}/ for {entry.at or entry.repeats}"
    for found in unmatched:
        yield f"unexpected {found.kind} {found.text!r}, {describe_rule(found.rule)}"


def _is_expected(expected: ExpectedSchedule, found: ScheduleInfo, outcome: Outcome) -> bool:
    if found.kind != expected.kind or not _is_found(expected.text, found.text):
        return False
    if expected.repeats:
        return _is_found(expected.repeats, describe_rule(found.rule))
    if found.rule != "once" or found.next_ms is None:
        return False
    # A relative time counts from some moment during the request.
    earliest_s = moment_of(expected.at, outcome.began).timestamp() - _ROUNDING_S
    latest_s = moment_of(expected.at, outcome.ended).timestamp() + _ROUNDING_S
    return earliest_s <= found.next_ms / 1_000 <= latest_s


def moment_of(at: str, now: datetime) -> datetime:
    """Resolve `ExpectedSchedule.at`, independently of the node's own parser. Raises ValueError.

    The forms are "+30m", or a day and a time. A day is "+1d", "tue", "15th" or "03-14".

    >>> str(moment_of("tue 19:00", datetime(2027, 1, 5, 11)))
    '2027-01-12 19:00:00'
    """
    if at.endswith("m"):
        return now + timedelta(minutes=int(at.removesuffix("m")))
    day, clock = at.split()
    on_today = datetime.combine(now.date(), time.fromisoformat(clock), now.tzinfo)
    if day.startswith("+"):
        return on_today + timedelta(days=int(day.removesuffix("d")))
    for days_ahead in range(1, _DAYS_AHEAD_MAX + 1):
        moment = on_today + timedelta(days=days_ahead)
        if day in (f"{moment:%a}".lower(), f"{moment.day}th", f"{moment:%m-%d}"):
            return moment
    raise ValueError(f"unknown day in {at!r}")
