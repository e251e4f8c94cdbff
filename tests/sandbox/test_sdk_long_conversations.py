"""A long conversation fits the model without repeated rejections, and losses are announced."""

import json
import re

import pytest

from sandbox.capabilities.inference.parsing import read_prompt
from sync.tasks.conversations import UNAPPROVED
from tests.sandbox.sdk_guest import guest as guest  # noqa: PLC0414 - a fixture
from tests.sandbox.stored_conversation import Killed, StoredConversation

CODE_WORD = "pelican-4471"
SMALL = 12_000
LARGE = 600_000


class Parrot:
    """A model that can only repeat parts of its input. It calls `look` when the user says so."""

    def __init__(self, testing, window_chars):
        self.testing = testing
        self.window_chars = window_chars
        self.can_summarize = True
        self.rejected = 0
        self.summaries = 0
        self.last_prompt = ""

    def __call__(self, prompt):
        read_prompt(prompt)
        text = json.dumps(prompt, ensure_ascii=False)
        if len(text) > self.window_chars:
            self.rejected += 1
            raise self.testing.Refusal("invalid", "returned 400: context_length_exceeded")
        last = prompt["messages"][-1]["content"]
        reply = {"text": last[:300], "model": "parrot", "finish": "stop"}
        if last.startswith("Summary so far"):
            if not self.can_summarize:
                raise self.testing.Refusal("unavailable", "the model is down")
            self.summaries += 1
            return reply | {
                "text": " ".join(re.findall(r"The code word is \S+", last)) or last[:99]
            }
        self.last_prompt = text
        if looks := re.match(r"look (\d+)", last):
            arguments = json.dumps({"chars": int(looks[1])})
            reply["tool_calls"] = [{"id": "call-0", "name": "look", "arguments": arguments}]
        return reply


def look(chars: int) -> str:
    return "seen " * (chars // 5)


@pytest.fixture
def start(guest):
    def start(window_chars, **options):
        model = Parrot(guest[1], window_chars)
        stored = StoredConversation(guest, model)
        assistant = guest[0].Assistant("Help.", tools=[look], tool_history=True, **options)
        assert stored.say(assistant, f"The code word is {CODE_WORD} today.")
        return model, stored, lambda text: stored.say(assistant, text)

    return start


def talk(say, turns):
    for number in range(turns):
        words = "and so on " * (number * 7 % 60)
        assert say(f"look {number * 37 % 6_000}" if number % 4 == 0 else f"turn {number} {words}")


@pytest.mark.parametrize("window_chars", [SMALL, 60_000, LARGE])
@pytest.mark.job("long")
def test_code_word_survives_300_turns_with_few_rejections(start, window_chars):
    model, stored, say = start(window_chars, summarize=True)
    talk(say, 299)
    assert CODE_WORD in model.last_prompt
    assert model.rejected <= 2
    assert model.summaries < 100
    assert sum("summary of its older turns" in notice for notice in stored.notices) == 1
    assert not any("older turns of this conversation no" in notice for notice in stored.notices)


@pytest.mark.parametrize("window_chars", [SMALL, LARGE])
@pytest.mark.job("long")
def test_without_summaries_the_user_is_told_once_that_turns_are_lost(start, window_chars):
    model, stored, say = start(window_chars)
    talk(say, 299)
    assert CODE_WORD not in model.last_prompt
    assert model.rejected <= 2
    assert sum("older turns" in notice for notice in stored.notices) == 1


@pytest.mark.parametrize("summarize", [False, True])
def test_large_messages_do_not_push_turns_out_of_storage_unnoticed(start, summarize):
    model, stored, say = start(10 * LARGE, summarize=summarize)
    for number in range(30):
        say(f"{number} " + "word " * 8_000)
    assert (CODE_WORD in model.last_prompt) is summarize
    assert len(stored.notices) == 1


def test_conversation_that_moves_to_a_small_window_is_summarized_in_pieces(start):
    model, _, say = start(LARGE, summarize=True)
    talk(say, 40)
    model.window_chars = SMALL
    talk(say, 20)
    assert CODE_WORD in model.last_prompt
    assert model.rejected <= 5


def test_failed_summary_is_reported_and_made_up_for_later(start):
    model, stored, say = start(SMALL, summarize=True)
    model.can_summarize = False
    talk(say, 25)
    assert CODE_WORD not in model.last_prompt
    assert any("could not be summarized: the model is down" in text for text in stored.notices)
    model.can_summarize = True
    talk(say, 2)
    assert CODE_WORD in model.last_prompt


def test_oversized_request_fails_without_costing_the_conversation_its_history(start):
    model, _, say = start(SMALL)
    talk(say, 3)
    assert say("word " * SMALL) is None
    say("Hello")
    assert CODE_WORD in model.last_prompt


@pytest.mark.parametrize("summarize", [False, True])
def test_call_of_a_killed_turn_reaches_the_next_prompt_in_a_full_window(start, summarize):
    model, stored, say = start(SMALL, summarize=summarize)
    talk(say, 40)

    def dies_after_the_call(prompt):
        if prompt["messages"][-1]["role"] == "tool":
            raise Killed
        return model(prompt)

    stored.model = dies_after_the_call
    assert say("look 11") is None
    stored.model = model
    say("Did you?")
    assert '{"chars": 11}' in model.last_prompt


def test_refusal_that_is_not_about_length_is_reported_and_not_remembered(guest, start):
    model, stored, say = start(LARGE)
    say("look 10")

    def rejects_calls(prompt):
        if "tool_calls" in json.dumps(prompt):
            raise guest[1].Refusal("invalid", "the provider returned 400: bad template")
        return model(prompt)

    stored.model = rejects_calls
    assert say("Hello") == "Hello"
    assert "bad template" in stored.notices[0]
    stored.model = model
    say("Again")
    assert "seen seen" in model.last_prompt


def test_turn_with_too_many_calls_keeps_the_latest_and_says_so(guest):
    def model(prompt):
        done = sum(message["role"] == "tool" for message in prompt["messages"])
        calls = [
            {"id": str(at), "name": "look", "arguments": json.dumps({"chars": 500 + done + at})}
            for at in range(16 if done < 320 and not answers else 0)
        ]
        prompts.append(prompt)
        return {"text": "Done.", "model": "m", "finish": "stop", "tool_calls": calls}

    prompts = []
    answers = []
    stored = StoredConversation(guest, model)
    assistant = guest[0].Assistant("Help.", tools=[look], tool_history=True, max_turns=99)
    answers.append(stored.say(assistant, "Work."))
    stored.say(assistant, "And?")
    shown = json.dumps(prompts[-1])
    assert '{"chars": 819}' in shown
    assert re.search(r"I made \d+ tool calls before these", shown)
    assert len(stored.notices) == 1


def test_call_that_never_returned_is_shown_as_unknown(guest):
    def look(chars: int) -> str:
        raise Killed

    model = Parrot(guest[1], LARGE)
    stored = StoredConversation(guest, model)
    assistant = guest[0].Assistant("Help.", tools=[look], tool_history=True)
    assert stored.say(assistant, "look 11") is None
    stored.say(assistant, "Did you?")
    assert "not known whether it happened" in model.last_prompt


def test_summary_counts_against_max_cost(guest):
    def model(prompt):
        if prompt["messages"][-1]["content"].startswith("Summary so far"):
            return parrot(prompt) | {"cost": "1.00USD"}
        return parrot(prompt)

    parrot = Parrot(guest[1], LARGE)
    stored = StoredConversation(guest, model)
    for number in range(70):
        stored.add_turn(f"turn {number}", "Yes.", [])
    assistant = guest[0].Assistant("Help.", tools=[look], summarize=True, max_cost="0.50USD")
    with pytest.raises(guest[0].GiveUp, match="max_cost"):
        stored.say(assistant, "look 11")


def test_summary_is_unreadable_until_its_turn_has_joined_the_conversation(guest):
    """Until then, the conversation's label does not include what the summarizing task has read."""
    stored = StoredConversation(guest, None)
    stored.add_turn("Hello", "Hi.", [])
    stored.save_notes_of_running_turn('{"summary": "private"}')
    assert stored.notes is None


@pytest.mark.parametrize(("is_atomic", "outcome"), [(False, "not known"), (True, "did not happen")])
def test_call_that_awaited_approval_did_not_happen_only_if_its_tool_is_atomic(
    guest, monkeypatch, is_atomic, outcome
):
    def park(_arguments):
        raise Killed

    monkeypatch.setattr("tests.sandbox.stored_conversation.UNFINISHED", UNAPPROVED)
    model = Parrot(guest[1], LARGE)
    stored = StoredConversation(guest, model)
    options = {"is_atomic": True} if is_atomic else {}
    tool = guest[0].Tool("look", "Look.", {"type": "object"}, park, **options)
    assistant = guest[0].Assistant("Help.", tools=[tool], tool_history=True)
    assert stored.say(assistant, "look 5") is None
    stored.say(assistant, "Well?")
    assert outcome in model.last_prompt
    assert "is_atomic" not in model.last_prompt
