"""An approval request identifies all of a prompt, although it cannot show images or long texts."""

import base64
import hashlib
import json

import pytest

from sandbox.capabilities.inference import display
from sandbox.capabilities.inference.ask_model import AskModel
from sandbox.rules.approvals import SHOWN_BYTES_MAX


def test_image_is_shown_as_its_size_and_hash(monkeypatch):
    monkeypatch.setattr(display, "PIECE_CHARS", 4)
    data = bytes(range(50))
    image = {"raw": base64.b64encode(data).decode(), "mediaType": "image/png"}
    message = {"role": "user", "content": "hi"}
    (shown,) = AskModel.read({"messages": [message, message | {"images": [image]}]}).shown_arguments
    digest = {"mediaType": "image/png", "bytes": 50, "sha256": hashlib.sha256(data).hexdigest()}
    assert json.loads(shown) == {"messages": [message, message | {"images": [digest]}]}


def test_text_fits_up_to_the_limit_less_its_quotes_and_surroundings():
    longest = "a" * (SHOWN_BYTES_MAX - 2 - 128)
    assert display.fits_approval(longest)
    assert not display.fits_approval(longest + "a")


@pytest.mark.parametrize("key", ["messages", "input"])
def test_summary_of_a_long_prompt_ends_with_its_last_message(key):
    table = {key: ["a" * SHOWN_BYTES_MAX, "the end"], "tools": ["b" * 2_000]}
    summary = json.loads(display.shown_of(table, json.dumps(table)))
    assert summary["end_of_messages"].endswith('"the end"]')


def test_only_a_long_prompt_is_summarized_while_it_is_parsed():
    assert not AskModel.read({"prompt": "hi"}).shown
    assert "sha256" in json.loads(AskModel.read({"prompt": "a" * 70_000}).shown)
