"""Count how often the assistant asks its owner for approval in a week of everyday requests.

tests/stories/week has two such weeks. One is scripted. The other replays a model's recorded
replies, with and without the setting `ask_less`, which skips approvals for changes that can be
undone. The replays are imported on first use, because only a source checkout has the tests.
"""

from functools import cache, partial
from importlib import import_module
from typing import Any, Final

from bench.figure import NO_GOAL, Promise, Sample


@cache
def _scripted() -> Any:
    return import_module("tests.stories.week.replay").replay()


@cache
def _recorded() -> Any:
    return import_module("tests.stories.week.recorded").replay(ask_less=False)


@cache
def _asking_less() -> Any:
    week = import_module("tests.stories.week.recorded").replay(ask_less=True)
    assert week.kept == _recorded().kept, "the notes or schedules differ"
    return week


def _prompts(*, needs_approval: bool) -> Sample:
    """Compare the number of model prompts with `ask_less` and without it.

    `needs_approval` selects the turns that ask for approval without the setting, or the others.
    """
    before = _recorded()
    after = _asking_less()
    turns = {*before.prompts, *after.prompts} - {None}  # None: not in reply to a message
    chosen = [turn for turn in turns if (turn in before.requests) == needs_approval]
    return Sample(
        sum(after.prompts[turn] for turn in chosen),
        sum(before.prompts[turn] for turn in chosen),
    )


PROMISES: Final = (
    Promise(
        "recorded_approvals",
        "calls",
        must=22,
        stretch=22,
        measure=lambda: Sample(_recorded().calls),
    ),
    Promise(
        "recorded_approvals_ask_less",
        "calls",
        must=6,
        stretch=5,
        measure=lambda: Sample(_asking_less().calls),
    ),
    Promise(
        "recorded_prompts_unasked",
        "prompts",
        must=1,
        stretch=1,
        measure=partial(_prompts, needs_approval=False),
    ),
    Promise(
        "recorded_prompts_asked",
        "prompts",
        must=NO_GOAL,
        stretch=NO_GOAL,
        measure=partial(_prompts, needs_approval=True),
    ),
    Promise(
        "recorded_messages_from_node",
        "messages",
        must=NO_GOAL,
        stretch=NO_GOAL,
        measure=lambda: Sample(_asking_less().from_node, _recorded().from_node),
    ),
    Promise(
        "recorded_messages_from_assistant",
        "messages",
        must=NO_GOAL,
        stretch=NO_GOAL,
        measure=lambda: Sample(_asking_less().from_assistant, _recorded().from_assistant),
    ),
    Promise(
        "week_approvals", "approvals", must=7, stretch=5, measure=lambda: Sample(_scripted().total)
    ),
    Promise(
        "week_approvals_in_runs",
        "approvals",
        must=0,
        stretch=0,
        measure=lambda: Sample(_scripted().in_runs),
    ),
    Promise(
        "week_approvals_documents",
        "approvals",
        must=0,
        stretch=0,
        measure=lambda: Sample(_scripted().for_documents),
    ),
)
