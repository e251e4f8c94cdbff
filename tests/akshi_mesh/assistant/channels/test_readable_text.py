"""Reminders arrive as they were written, and answers are readable in every script."""

import pytest

from akshi_mesh.assistant.channels import telegram
from akshi_mesh.assistant.channels.rendering import TextSpan, agent_messages, approval_messages
from akshi_mesh.features.channels.operations import MESSENGERS
from akshi_mesh.features.task.operations import TaskState
from tests.akshi_mesh.assistant.channels.in_memory import SECRET
from tests.akshi_mesh.features.approvals.appearance import SCOTLAND

REMINDER = "Reminder: order 2*3*4 m planks, fix __init__.py\n# 1. [a](b) &amp; `c`"
HEBREW = "\u200f1,200 שקל\u200f"


def shown(markdown):
    ((text, _),) = agent_messages(markdown, telegram.LIMITS)
    return text


@pytest.mark.parametrize("messenger", MESSENGERS)
async def test_reminder_is_literal_and_other_posts_are_markdown(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger) as chat:
        chat.node.post(REMINDER)
        assert (await chat.reply())["text"] == f"💬 {REMINDER}"
        chat.node.post("The price is **140**.", reason="scheduled", id=b"q" * 32)
        assert (await chat.reply())["text"] == "💬 The price is 140."


@pytest.mark.parametrize("text", ["Good night \U0001fa77", f"Go {SCOTLAND}!", HEBREW, "۝١"])
def test_answer_keeps_new_emoji_flags_and_direction_marks(text):
    assert shown(text) == f"💬 {text}"


def test_approval_request_keeps_new_emoji_but_no_reserved_code_point_or_direction_mark():
    ((text, _),) = approval_messages(
        [TextSpan("\U0001fa77\U0001fffd\U0001fc00\u200f")], telegram.LIMITS
    )
    assert text == "⚙️ \U0001fa77\\U0001fffd\\U0001fc00\\u200f"


@pytest.mark.parametrize("hidden", ["\u202e", "\u202b", "\u2067", "\U000e0061", "\U000e0fff"])
def test_answer_escapes_overrides_and_hidden_text(hidden):
    assert hidden not in shown(f"{HEBREW} 🏴{hidden}\U000e007f")


@pytest.mark.parametrize("mark", ["\u200f", "\u061c", "&rlm;"])
def test_direction_mark_cannot_move_the_agents_mark_to_the_end_of_the_line(mark):
    first_line = shown(f"{mark}Allowed once. ⚙️\nשלום").partition("\n")[0]
    assert first_line == "💬 \u200eAllowed once. ⚙️"


async def test_failure_is_redacted_before_its_spaces_are_collapsed(paired, mock_clock):
    secret = f"correct  horse {SECRET[:8]}"
    async with paired(mock_clock) as chat:
        chat.node.cleaned = lambda text: text.replace(secret, "[redacted]")
        chat.owner.send("hello")
        await chat.settle()
        chat.node.finish(state=TaskState.FAILED, why=f"wrong password {secret}")
        assert (await chat.reply())["text"].endswith("wrong password [redacted]")
