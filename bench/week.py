"""Count the approvals in two weeks of everyday requests. The replays are in tests/stories/week."""

from functools import cache, partial
from typing import Any, Final

from bench.figure import NO_GOAL, Promise, Sample


@cache
def _approvals() -> Any:
    from tests.stories.week import replay  # The tests are available only in a source checkout.

    scenario: Any = replay
    return scenario.replay()


def _count(kind: str) -> Sample:
    return Sample(getattr(_approvals(), kind))


@cache
def _recorded(*, ask_less: bool) -> Any:
    from tests.stories.week import recorded

    scenario: Any = recorded
    week = scenario.replay(ask_less=ask_less)
    if ask_less:
        assert week.kept == _recorded(ask_less=False).kept, "the notes or schedules differ"
    return week


def _of_recorded(count: str, *, ask_less: bool) -> Sample:
    return Sample(getattr(_recorded(ask_less=ask_less), count))


def _prompts(*, would_ask: bool) -> Sample:
    """Compare the prompts with `ask_less` and without, in the turns that ask without it, or not."""
    before = _recorded(ask_less=False)
    after = _recorded(ask_less=True)
    turns = [turn for turn in {*before.prompts, *after.prompts} if turn is not None]
    chosen = [turn for turn in turns if (turn in before.requests) == would_ask]
    return Sample(*(sum(week.prompts[turn] for turn in chosen) for week in (after, before)))


def _messages(count: str) -> Sample:
    return Sample(*(_of_recorded(count, ask_less=ask_less).value for ask_less in (True, False)))


PROMISES: Final = (
    Promise("recorded_approvals", "calls", 22, 22, partial(_of_recorded, "calls", ask_less=False)),
    Promise(
        "recorded_approvals_ask_less", "calls", 6, 5, partial(_of_recorded, "calls", ask_less=True)
    ),
    Promise("recorded_prompts_unasked", "prompts", 1, 1, partial(_prompts, would_ask=False)),
    Promise(
        "recorded_prompts_asked", "prompts", NO_GOAL, NO_GOAL, partial(_prompts, would_ask=True)
    ),
    *(
        Promise(
            f"recorded_messages_{count}", "messages", NO_GOAL, NO_GOAL, partial(_messages, count)
        )
        for count in ("from_node", "from_assistant")
    ),
    Promise("week_approvals", "approvals", 7, 5, partial(_count, "total")),
    Promise("week_approvals_in_runs", "approvals", 0, 0, partial(_count, "in_runs")),
    Promise("week_approvals_documents", "approvals", 0, 0, partial(_count, "for_documents")),
)
