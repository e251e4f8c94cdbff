"""How the gate turns a worker's frame into a request: its function, its hash and its limits."""

import hashlib
import json
from dataclasses import replace
from unittest.mock import Mock

import pytest

from sandbox.capabilities.base import Unreadable
from sandbox.capabilities.inference.ask_model import AskModel
from sandbox.capabilities.steps import RecordStep
from sandbox.errors import ProtocolBroken
from sandbox.gate import function_of, read_request
from sandbox.hostcall import Call
from tests.sandbox.fakes import PARTS, asked

SEND = Call.of_guest(0, "a2a.send", ("friend/reader", PARTS))
PROMPT = Call.of_guest(0, "inference.prompt", ('{"prompt":"hi"}',))


def test_only_a_fetch_is_routed_by_its_url():
    reserved = '{"url":"http://assistant.akshi.internal/remember"}'
    assert function_of(Call.of_guest(0, "inference.prompt", (reserved,))) is AskModel


def test_step_has_a_function_although_it_is_not_in_the_wit():
    assert function_of(Call(0, "task.step", ("{}",))) is RecordStep


@pytest.mark.parametrize(
    "call",
    [
        Call(0, "http-fetch.fetch", ()),
        Call(0, "journal.append", (b"\x60", "text")),
        Call(0, "inference.prompt", ("{}",)),
    ],
    ids=["no argument", "JSON for text", "text for JSON"],
)
def test_frame_that_no_worker_sends_breaks_the_protocol(call):
    with pytest.raises(ProtocolBroken):
        read_request(call)


@pytest.mark.parametrize(
    ("call", "encoded"),
    [
        (Call(0, "journal.read", ("ab", 5)), b"journal.readt2:abu5:"),
        (PROMPT, b"inference.promptj11:\xa1\x66prompt\x62hi"),
    ],
    ids=["text and number", "JSON"],
)
def test_hash_has_the_form_that_stored_calls_rely_on(call, encoded):
    expected = hashlib.sha256(b"akshi-mesh/host-call/1\0" + encoded).digest()
    assert read_request(call).hash == expected


@pytest.mark.parametrize("call", [PROMPT, replace(PROMPT, original=Mock())])
def test_arguments_are_not_parsed_without_the_capability(call):
    assert isinstance(read_request(call, is_held=False).call, Unreadable)


@pytest.mark.parametrize("excess", [0, 1])
def test_arguments_may_just_reach_their_limit(excess, monkeypatch):
    monkeypatch.setattr("sandbox.gate.arguments_bytes_max", lambda _name: SEND.size - excess)
    assert isinstance(read_request(SEND).call, Unreadable) is bool(excess)


@pytest.mark.parametrize("call", [SEND, PROMPT])
@pytest.mark.parametrize("excess", [0, 1])
def test_json_may_just_reach_its_limit(call, excess, monkeypatch):
    monkeypatch.setattr(function_of(call), "json_bytes_max", len(call.arguments[-1]) - excess)
    assert isinstance(read_request(call).call, Unreadable) is bool(excess)


def test_images_do_not_count_toward_the_json_limit_of_a_prompt(monkeypatch):
    monkeypatch.setattr(AskModel, "json_bytes_max", 200)
    images = [{"raw": "A" * 400, "mediaType": "image/png"}]
    prompt = {"messages": [{"role": "user", "content": "a", "images": images}]}
    assert isinstance(asked(0, "inference.prompt", (json.dumps(prompt),)).call, AskModel)
