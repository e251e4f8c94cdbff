"""A wait tells the scheduler whether it counts against the task's time limit."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest

from sandbox.capabilities.conversation import NO_REPLY, AskSender, WriteText
from sandbox.capabilities.task import LONG_WAIT_MS, Next, Wait


async def performed(call, *, limit_s):
    """Return the result of a call, and the terms under which it waited."""
    context = SimpleNamespace(
        agent=SimpleNamespace(wall_clock_s=limit_s),
        left_s=lambda: limit_s,
        next_ended=None,
        wait_until=AsyncMock(return_value="7"),
    )
    result = await call.perform(context, "")
    context.wait_until.assert_awaited_once()
    return result, context.wait_until.call_args.args[1]


@pytest.mark.parametrize(
    ("timeout_ms", "limit_s", "is_long", "is_open_ended"),
    [
        (LONG_WAIT_MS - 1, 0, False, False),
        (LONG_WAIT_MS, 600, True, False),
        (600_000, 600, True, False),
        (600_001, 600, True, True),
    ],
)
async def test_only_a_long_pause_stops_the_clock(timeout_ms, limit_s, is_long, is_open_ended):
    _, terms = await performed(Wait(timeout_ms), limit_s=limit_s)
    assert (terms.is_long, terms.is_open_ended) == (is_long, is_open_ended)
    assert terms.uses_clock is not is_long


@pytest.mark.parametrize(("timeout_ms", "is_endless"), [(9_999, False), (10_000, True)])
async def test_next_is_endless_if_its_timeout_outlasts_the_task(timeout_ms, is_endless):
    result, terms = await performed(Next(timeout_ms), limit_s=10)
    assert (result, terms.is_for_person) == ("7", is_endless)


def asking(*, waited, reply=None, has_asked=True):
    """Return a context in which the wait for a reply ends with `waited`."""
    context = MagicMock(wait_until=AsyncMock(return_value=waited))
    context.ports.conversations.reply_to.return_value = reply
    context.ports.conversations.has_asked.return_value = has_asked
    return context


@pytest.mark.parametrize("timeout_ms", [None, 5])
async def test_question_waits_for_a_person_even_with_a_timeout(timeout_ms):
    context = asking(waited="yes")
    assert await AskSender("[]", True, timeout_ms).perform(context, "") == "yes"
    terms = context.wait_until.call_args.args[1]
    assert (terms.is_open_ended, terms.is_for_person) == (True, True)
    context.ports.conversations.withdraw.assert_not_called()


@pytest.mark.parametrize(
    ("may_end", "has_asked", "result"),
    [(True, True, "late"), (True, False, NO_REPLY), (False, False, "late")],
)
async def test_reply_at_the_timeout_counts_unless_the_question_was_withdrawn(
    may_end, has_asked, result
):
    context = asking(waited=None, reply="late", has_asked=has_asked)
    assert await AskSender("[]", may_end).perform(context, "") == result


async def test_withdrawing_a_started_call_gives_it_up_also_in_a_replay():
    call, context = AskSender.read({"withdraw": 3}), MagicMock()
    assert await call.perform(context, "") == NO_REPLY
    context.give_up.assert_not_called()
    call.answered(context, NO_REPLY)  # a replay calls only this
    context.give_up.assert_called_once_with(3)


async def test_question_with_a_file_is_asked_on_a_node_without_blobs():
    context = asking(waited="yes")
    context.ports.blobs = None
    assert await AskSender('["akshi-blob:x"]').perform(context, "") == "yes"


def test_replayed_reply_ends_the_streamed_line():
    context = MagicMock()
    AskSender("[]").answered(context, "yes")
    context.ports.conversations.end_line.assert_called_once_with(context.task, context.number)


async def test_streamed_text_is_written_and_extends_the_deadline():
    context = MagicMock()
    await WriteText("a").perform(context, "")
    context.ports.conversations.write.assert_called_once_with(context.task, context.number, "a")
    context.extend_deadline.assert_called_once()
