"""Refusals, token counts and request bodies of providers, without a network."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.capabilities.inference.parsing import read_prompt
from sandbox.capabilities.inference.route import Price, Route
from sandbox.errors import RequestFailed
from sandbox.models import provider_bodies as bodies
from sandbox.models.provider_answers import PartialAnswer
from sandbox.models.provider_refusals import ProviderRefused, read_refusal, retry_after_s
from sandbox.models.provider_requests import body_of
from sandbox.models.provider_usage import TokenCounts
from sandbox.rules.budget import Money

ROUTE = Route("small", "model-7b", "http://127.0.0.1:1", is_local=True, max_tokens=100)
BODY = {"max_tokens": 100, "messages": [{"role": "user", "content": "hi"}]}
KEYS = [
    *("error", "message", "code", "type", "param", "details", "retryDelay", "usage", "response"),
    *("input_tokens", "output_tokens", "prompt_tokens", "completion_tokens", "total_tokens"),
    *("prompt_tokens_details", "cached_tokens", "cache_read_input_tokens", "choices", "delta"),
    *("reasoning_details", "text", "content", "messages", "tools", "max_tokens"),
]
values = st.recursive(
    st.none() | st.booleans() | st.integers(-1, 99) | st.text(max_size=4),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from(KEYS), inner),
    max_leaves=8,
)


@given(st.dictionaries(st.sampled_from(KEYS), values, max_size=4), st.text(max_size=40))
def test_provider_parsers_raise_only_expected_errors_for_arbitrary_values(event, header):
    assert read_refusal(400, event).words.isprintable()
    assert (retry_after_s([("Retry-After", header)], now_unix_s=0) or 0) >= 0
    counts = TokenCounts()
    counts.feed(event, has_text=True)
    assert 0 <= counts.cached + counts.written <= (counts.tokens_in or 0)
    for read in (PartialAnswer().feed, PartialAnswer.of_whole):
        try:
            read(event)
        except RequestFailed, ProviderRefused:
            continue
    try:
        assert bodies.checked(BODY | event, ROUTE, is_responses=False)["model"] == ROUTE.model
    except RequestFailed:
        return


@pytest.mark.parametrize(
    ("error", "code", "param"),
    [
        ({"message": "prompt is too long: 9 tokens > 8 maximum"}, "context_length_exceeded", ""),
        ({"type": "exceed_context_size_error", "code": 400}, "context_length_exceeded", ""),
        ("the input length exceeds the context length", "context_length_exceeded", ""),
        ({"type": "not_found_error", "message": "model: x"}, "model_not_found", ""),
        ({"message": "Your credit balance is too low"}, "insufficient_quota", ""),
        ({"message": "Argument not supported on this model: stop"}, "", "stop"),
        ({"param": "tools[0].function.strict"}, "", "strict"),
        ({"code": "sk-0123456789", "param": "sk-0123456789"}, "", ""),
    ],
)
def test_only_known_codes_and_parameters_are_passed_on(error, code, param):
    facts = read_refusal(400, {"error": error}).facts
    assert (facts.code, facts.param) == (code, param)


def test_retry_delay_is_read_from_headers_or_google_error_body():
    assert retry_after_s([("retry-after-ms", "250"), ("Retry-After", "1")], now_unix_s=0) == 0.25
    assert retry_after_s([("Retry-After", "nan")], now_unix_s=0) is None
    google = [{"error": {"details": [{"retryDelay": "7.5s"}]}}]
    assert read_refusal(429, google).facts.retry_after_s == 7.5


@pytest.mark.parametrize(
    "error",
    [
        {"param": "temperature", "code": "invalid_value", "message": "too high"},
        {"param": "max_tokens", "message": "max_tokens is too large"},
        {"param": "parallel_tool_calls", "code": "unsupported_parameter"},
        {"param": "reasoning_effort", "code": "unsupported_parameter"},
    ],
)
def test_no_workaround_is_applied_for_invalid_values_or_guarantees(error):
    assert (
        bodies.workaround_for(read_refusal(400, {"error": error}), {error["param"]}, set()) is None
    )


@pytest.mark.parametrize(
    "change",
    [
        {"max_tokens": 101},
        {"max_tokens": None},
        {"max_output_tokens": 10**6},
        {"tools": [{"type": "web_search"}]},
        {"input": [{"type": "item_reference", "id": "x"}]},
        {"messages": [{"content": [{"type": "image_url", "image_url": {"url": "http://a.test"}}]}]},
        {"messages": [{"content": [{"type": "tool_result", "content": [{"type": "document"}]}]}]},
    ],
)
def test_helper_process_request_exceeding_what_was_allowed_is_rejected(change):
    with pytest.raises(RequestFailed):
        bodies.checked(BODY | change, ROUTE, is_responses=False)


def test_node_sets_the_model_and_drops_fields_that_cost_or_store():
    wish = BODY | {"model": "dear", "n": 9, "store": True, "previous_response_id": "x"}
    fixed = {"model": "model-7b", "stream": True, "store": False}
    assert bodies.checked(wish, ROUTE, is_responses=True) == BODY | fixed


def test_image_is_substituted_into_the_body_only_once():
    image = {"raw": "QUJD", "mediaType": "image/png"}
    prompt = read_prompt({"messages": [{"role": "user", "content": "a", "images": [image]}]})
    _, images = bodies.without_images(prompt, bytes(bodies.NONCE_BYTES))
    (mark,) = images
    assert json.loads(bodies.written({"a": [mark, mark]}, images)) == {"a": ["QUJD", mark]}


def test_cache_writes_are_priced_and_raise_the_ceiling():
    counts = TokenCounts()
    usage = {"input_tokens": 1, "cache_creation_input_tokens": 2, "cache_read_input_tokens": 4}
    counts.feed({"message": {"usage": usage}}, has_text=False)
    counts.feed({"usage": {"input_tokens": 1, "output_tokens": 8}}, has_text=True)
    assert counts == TokenCounts(7, 8, cached=4, written=2)
    price = Price(*(Money.parse(f"{amount}USD") for amount in (10, 100, 1, 20)))
    assert price.of(tokens_in=7, tokens_out=8, cached=4, written=2).micro == 10 + 4 + 40 + 800
    assert price.ceiling(tokens_in=7, tokens_out=8).micro == 140 + 800


def test_signed_thinking_is_sent_back_in_anthropic_dialect():
    received = PartialAnswer()
    received.feed({"type": "content_block_start", "content_block": {"type": "thinking"}})
    for key, piece in (("thinking", "so "), ("thinking", "be it"), ("signature", "c2Vh")):
        received.feed(
            {"type": "content_block_delta", "delta": {"type": f"{key}_delta", key: piece}}
        )
    state = {"thinking_blocks": [*received.extra["thinking_blocks"], {"type": "document"}]}
    message = {"role": "assistant", "content": "a", "extra_content": state}
    assert body_of("anthropic", ROUTE, read_prompt({"messages": [message]}))["messages"][0][
        "content"
    ] == [
        {"type": "thinking", "thinking": "so be it", "signature": "c2Vh"},
        {"type": "text", "text": "a"},
    ]
