"""`Assistant(tool_history=True)` stores tool results, and shortens them before anything else."""

import json

import pytest

from sandbox.assistant.calls.base import TURN_BYTES_MAX
from sandbox.capabilities.inference.parsing import read_prompt
from tests.sandbox.sdk_guest import guest as guest  # noqa: PLC0414 - a fixture


def read(number: int) -> str:
    return f"invoice {number} " + "æ" * 19_000


@pytest.mark.parametrize(("context_chars", "has_results"), [(30_000, True), (1_000, False)])
def test_earlier_results_are_shortened_before_earlier_messages(
    guest, monkeypatch, context_chars, has_results
):
    akshi, testing = guest
    monkeypatch.setattr(testing._host, "_ABOUT_CONVERSATION", ())  # `fetch` answers these calls
    unread = list(range(12))
    stored = {}
    prompts = []

    def fetch(request):
        asked = json.loads(request)
        result = None
        if asked["url"].endswith("/save-tool-history"):
            stored["first"] = asked["body"]
        elif asked["url"].endswith("/load-conversation") and stored:
            entries = [
                {"id": "first", "number": 1, "bytes": 13, "calls": stored["first"]},
                {"id": "answer", "number": 2, "bytes": 3},
            ]
            result = {"notes": None, "notes_number": 0, "messages": entries}
        return json.dumps({"status": 200, "headers": {}, "url": "", "body": json.dumps(result)})

    def prompt(request):
        read_prompt(json.loads(request))  # the node accepts it
        messages = json.loads(request)["messages"]
        if messages[-1]["content"] == "Which?" and len(str(messages)) > context_chars:
            raise testing.Refusal("invalid", "the prompt is too long")
        prompts.append(messages)
        reply = {"text": "Yes", "model": "m", "finish": "stop"}
        if unread:
            number = unread.pop()
            call = {"id": f"c{number}", "name": "read", "arguments": json.dumps({"number": number})}
            reply["tool_calls"] = [call]
        return json.dumps(reply)

    agent = akshi.agent(akshi.Assistant("Help.", tools=[read], max_turns=13, tool_history=True).run)
    handlers = {"inference.prompt": prompt, "http-fetch.fetch": fetch}
    testing.host(handlers)
    testing.ask(agent, "Any invoices?")
    assert len(stored["first"].encode()) <= TURN_BYTES_MAX
    assert all(f"invoice {number} " in stored["first"] for number in range(12))
    assert "last tool calls" not in stored["first"]

    history = [
        {"messageId": "first", "role": "ROLE_USER", "parts": [{"text": "Any invoices?"}]},
        {"messageId": "answer", "role": "ROLE_AGENT", "parts": [{"text": "Yes"}]},
    ]
    testing.host(handlers | {"task.history": lambda _: json.dumps(history)})
    testing.ask(agent, "Which?")
    texts = [message["content"] for message in prompts[-1]]
    assert (texts[1], *texts[-2:]) == ("Any invoices?", "Yes", "Which?")
    assert ("invoice 11 " in str(texts)) is has_results
