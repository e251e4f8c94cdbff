"""A conversation moves between strict providers, and none of them rejects its history."""

import json
import random
from functools import partial

import pytest
import trio

from akshi_mesh.features.inference.router import Router
from sandbox.capabilities.inference.parsing import read_prompt
from sandbox.errors import ActFailed
from tests.akshi_mesh.features.inference.routers import ask
from tests.akshi_mesh.features.inference.routes import spec_of
from tests.akshi_mesh.features.inference.side_loop import loop_with_side_process
from tests.akshi_mesh.http.world import NoSecrets
from tests.sandbox.sdk_guest import guest as guest  # noqa: PLC0414 - a fixture
from tests.sandbox.stored_conversation import Killed, StoredConversation
from tests.strict_histories import MODELS, THOUGHT, serving_history_providers

pytestmark = pytest.mark.slow("extended")
TURNS = 8
ATTACHMENTS = (
    {"raw": "bGVhc2U=", "filename": "lease.txt", "mediaType": "text/plain"},
    {"raw": "iVBORw0KGgo=", "mediaType": "image/png"},
)
TOOLS = [{"name": "act", "description": "Act.", "inputSchema": {"type": "object"}}]


@pytest.fixture(scope="module")
def shared_providers():
    with serving_history_providers() as server, loop_with_side_process() as (side, token):
        router = Router(spec_of(server.routes), NoSecrets())
        router.side = side

        def send(prompt):
            asking = partial(ask, router, read_prompt(prompt))
            return json.loads(trio.from_thread.run(asking, trio_token=token).json)

        server.send = send
        yield server


@pytest.fixture
def providers(shared_providers):
    shared_providers.reset()
    return shared_providers


class RandomConversation:
    """A model, a tool and a user that act at random. `completed` lists the calls that returned."""

    def __init__(self, guest, providers, seed):
        self.akshi, self.testing = guest
        self.providers = providers
        self.random = random.Random(seed)
        self.stored = StoredConversation(guest, self.model)
        self.model_name = "gpt"
        self.calls = 0
        self.completed = []
        self.day = 1

    def act(self, number: int, has_image: bool):
        """Do something."""
        if self.random.random() < 0.05:
            raise Killed
        self.completed.append(number)
        content = [{"type": "text", "text": f"receipt-{number}. " + "x" * self.result_chars()}]
        content += [{"type": "image", "data": "AAAA", "mimeType": "image/png"}] * 9 * has_image
        return self.akshi.ToolAnswer(content, False, None)

    def result_chars(self):
        return self.random.choice((0, 50, 50, 3_000))

    def model(self, prompt):
        chance = self.random.random()
        if chance < 0.1:
            raise self.testing.Refusal(self.random.choice(("cancelled", "unknown")))
        if chance < 0.5:  # a fallback within the turn, or a new model for the next one
            self.model_name = self.random.choice(list(MODELS))
        self.providers.reply = "Done." if self.random.random() < 0.35 else self.next_calls()
        try:
            answer = self.providers.send(prompt | {"model": self.model_name})
        except ActFailed as failure:
            pytest.fail(f"{self.model_name}: {failure}")
        request = self.providers.last_request
        assert [number for number in self.completed if f"receipt-{number}." not in request] == []
        return answer

    def next_calls(self):
        first = self.calls
        self.calls += self.random.choice((1, 1, 2, 3))
        return [
            ("act", {"number": number, "has_image": self.random.random() < 0.3})
            for number in range(first, self.calls)
        ]

    def take_turn(self):
        self.day += self.random.random() < 0.3
        instructions = f"Today is day {self.day}."
        assistant = self.akshi.Assistant(
            instructions, tools=[self.act], tool_history=True, max_turns=99, max_tokens=1 << 40
        )
        files = [file for file in ATTACHMENTS if self.random.random() < 0.2]
        self.stored.say(assistant, "Go on.", *files)


@pytest.mark.parametrize("seed", range(12))
def test_random_conversation_is_never_rejected_and_keeps_every_call(guest, providers, seed):
    conversation = RandomConversation(guest, providers, seed)
    for _ in range(TURNS):
        conversation.take_turn()
    assert providers.rejections == []
    assert conversation.completed


@pytest.mark.parametrize("model", MODELS)
def test_history_of_release_0_5_is_accepted(guest, providers, model):
    stored = StoredConversation(guest, lambda prompt: providers.send(prompt | {"model": model}))
    thinking = {"kind": "thinking", "from": "anthropic", "text": "Hmm", "signature": "stale"}
    for _ in range(2):
        call = {"id": "functions.look:1", "name": "look", "arguments": {}, "extra_content": {}}
        asked = {"role": "assistant", "content": "", "tool_calls": [call]}
        asked |= {"reasoning_content": "Hmm", "extra_content": {"parts": [thinking]}}
        result = {"role": "tool", "tool_call_id": call["id"], "content": "receipt"}
        stored.add_turn("Look.", "I looked.", [asked, result])
    look = guest[0].Tool("look", "Look.", {"type": "object"}, str)
    assert stored.say(guest[0].Assistant("Help.", tools=[look], tool_history=True), "And?") == "Yes"
    assert providers.rejections == []
    assert providers.last_request.count("receipt") == 2
    assert "Hmm" not in providers.last_request


def test_claude_gets_its_thinking_back_until_the_prompt_is_shortened(guest, providers):
    def read() -> str:
        return "x" * 19_000

    def model(prompt):
        providers.reply = [("read", {})] if len(thoughts) < 3 else "Done."
        try:
            answer = providers.send(prompt | {"model": "claude"})
        except ActFailed as failure:
            raise guest[1].Refusal(failure.code.value, failure.why) from failure
        thoughts.append(providers.last_request.count(THOUGHT))
        return answer

    thoughts = []
    providers.window_chars = 60_000
    assistant = guest[0].Assistant("Help.", tools=[read])
    assert StoredConversation(guest, model).say(assistant, "Read.") == "Done."
    assert thoughts == [0, 1, 2, 0]
    assert all("context length" in rejection for rejection in providers.rejections)


@pytest.mark.parametrize("model", ["gemini", "deepseek", "claude"])
def test_long_foreign_turn_stays_within_its_reservation(providers, model):
    messages = [{"role": "user", "content": "Go."}]
    for _ in range(100):
        call = {"id": "a", "name": "act", "arguments": {}}
        messages.append({"role": "assistant", "content": "", "tool_calls": [call]})
        messages.append({"role": "tool", "tool_call_id": "a", "content": "x"})
    assert providers.send({"messages": messages, "tools": TOOLS, "model": model})["text"] == "Yes"


@pytest.mark.parametrize("option", [{"tool_choice": "required"}, {"reasoning_effort": "none"}])
def test_unknown_claude_point_release_is_treated_like_the_latest(providers, option):
    providers.send({"prompt": "Go.", "tools": TOOLS, "model": "new-claude"} | option)
    assert providers.rejections == []
