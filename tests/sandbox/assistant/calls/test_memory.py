"""Which calls about facts are refused or need approval, and which labels they give a task."""

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from identity.trust import Capability
from sandbox.assistant.calls.memory import FACT_CHARS_MAX, _ChangeMemory, may_remember
from sandbox.assistant.calls.recall import QUERY_CHARS_MAX
from sandbox.capabilities.base import Allow, Deny, NeedApproval
from sandbox.errors import FaultCode
from sandbox.rules.labels import CLEAN, CONVERSATIONS, MEMORY, SPEECH, Label
from tests.sandbox.assistant.calls.calls import (
    ASSISTANT,
    NUMBER,
    OWN_TASK,
    context_of,
    request_to,
    result_of,
    rights,
    verdict_on,
)

UNTRUSTED = Label.from_outside("https://a.example")
PRIVATE = Label(private=frozenset({"files:/notes"}))
READING = ("recall", "ordinary-facts", "search-memory")
CHANGING = ("remember", "remember-privately", "forget")


@pytest.mark.parametrize("path", READING + CHANGING)
def test_call_needs_the_setting_the_capability_and_the_senders_permission(path):
    request = request_to(path, "tea")
    assert isinstance(verdict_on(request, context_of(), permitted=rights("database")), Allow)
    assert isinstance(verdict_on(request, context_of(), permitted=rights("inference")), Deny)
    turned_off = replace(ASSISTANT, memory=False)
    assert verdict_on(request, context_of(turned_off)).code is FaultCode.NOT_ALLOWED
    incapable = replace(ASSISTANT, capabilities=frozenset({Capability.INFERENCE}))
    assert verdict_on(request, context_of(incapable)).code is FaultCode.CAPABILITY_DENIED


@pytest.mark.parametrize("path", CHANGING)
@pytest.mark.parametrize(
    ("agent", "label", "expected"),
    [
        (ASSISTANT, CLEAN, Allow),
        (ASSISTANT, UNTRUSTED, NeedApproval),
        (ASSISTANT, Label.from_outside(SPEECH), NeedApproval),
        (ASSISTANT, PRIVATE, NeedApproval),
    ],
)
def test_change_needs_approval_depending_on_what_was_read(path, agent, label, expected):
    verdict = verdict_on(request_to(path, "tea"), context_of(agent), label=label)
    assert isinstance(verdict, expected)


def test_approval_request_shows_the_fact_on_one_line():
    assert request_to("remember", " likes\n\ttea ").call.shown_arguments == ("likes tea",)


@pytest.mark.parametrize(
    ("path", "text", "expected"),
    [
        ("remember", " \n", Deny),
        ("remember", "a" * FACT_CHARS_MAX, Allow),
        ("remember", "a" * (FACT_CHARS_MAX + 1), Deny),
        ("search-memory", "a" * QUERY_CHARS_MAX, Allow),
        ("search-memory", "a" * (QUERY_CHARS_MAX + 1), Deny),
    ],
    ids=["empty", "longest fact", "long fact", "longest query", "long query"],
)
def test_text_is_bounded(path, text, expected):
    assert isinstance(verdict_on(request_to(path, text), context_of()), expected)


@pytest.mark.parametrize(
    ("path", "has_private_facts", "label"),
    [
        ("recall", False, CLEAN),
        ("recall", True, Label(private=frozenset({MEMORY}))),
        ("ordinary-facts", True, CLEAN),
        ("search-memory", False, Label.unknown(CONVERSATIONS)),
    ],
)
def test_reading_labels_the_task(path, has_private_facts, label):
    context = context_of(assistant=Mock(has_private_facts=lambda _task: has_private_facts))
    assert request_to(path, "tea").call.flow(ASSISTANT, context).source == label


@pytest.mark.parametrize(
    ("path", "is_chosen_private", "label"),
    [
        ("remember-privately", False, Label(private=frozenset({MEMORY}))),
        ("remember", True, Label(private=frozenset({MEMORY}))),
        ("remember", False, CLEAN),
    ],
)
def test_storing_a_private_fact_labels_the_task(path, is_chosen_private, label):
    storage = Mock(**{"is_chosen_private.return_value": is_chosen_private})
    flow = request_to(path, "PIN 4471").call.flow(ASSISTANT, context_of(assistant=storage))
    assert flow.source == label


async def test_ordinary_facts_are_read_apart_from_private_ones():
    storage = Mock(recall=lambda _task: ["tea", "pin"], ordinary_facts=lambda _task: [("tea", 5)])
    context = context_of(assistant=storage)
    assert await result_of(request_to("recall"), context) == ["tea", "pin"]
    assert await result_of(request_to("ordinary-facts"), context) == [{"text": "tea", "at_ms": 5}]


async def test_search_covers_the_private_facts():
    storage = Mock(facts=lambda _task, is_private: ["pin" if is_private else "tea"])
    recall = Mock(search=AsyncMock(return_value={"hits": 1}))
    context = context_of(assistant=storage, recall=recall)
    assert await result_of(request_to("search-memory", "bank"), context) == {"hits": 1}
    recall.search.assert_awaited_once_with(OWN_TASK, "bank", facts=["pin"], timezone="UTC")


@pytest.mark.parametrize(
    ("path", "method", "keywords", "result"),
    [
        ("remember", "remember", {"call_number": NUMBER}, None),
        ("remember-privately", "remember", {"call_number": None}, None),
        ("forget", "forget", {}, True),
    ],
)
async def test_change_reaches_the_store(path, method, keywords, result):
    storage = Mock(**{"forget.return_value": True})
    assert await result_of(request_to(path, "tea"), context_of(assistant=storage)) is result
    assert storage.method_calls == [(method, (OWN_TASK, "tea"), keywords)]


def test_change_of_the_memory_has_no_default():
    with pytest.raises(NotImplementedError):
        _ChangeMemory("tea").change(context_of())


def test_memory_is_not_offered_without_the_database_capability():
    assert may_remember(context_of())
    incapable = replace(ASSISTANT, capabilities=frozenset({Capability.INFERENCE}))
    assert not may_remember(context_of(incapable))
