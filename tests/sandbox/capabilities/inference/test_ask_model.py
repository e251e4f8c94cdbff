"""What a prompt is charged, what its sender sees of the reply, and when it is sent again."""

import json
from unittest.mock import AsyncMock, MagicMock, Mock, call

import pytest

from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.confirmations import ModelTakeover
from sandbox.capabilities.inference import model_wait
from sandbox.capabilities.inference.answer import ModelAnswer
from sandbox.capabilities.inference.ask_model import (
    AskModel,
    ResponseInterrupted,
    on_late_cost,
    on_text,
)
from sandbox.capabilities.inference.route import Route
from sandbox.errors import ActFailed, FaultCode, ModelRefused, ProviderRefusal
from sandbox.ports import RunTerms
from sandbox.rules.budget import Money
from tests.sandbox.fakes import NOW_MS, task

PLAIN = AgentSpec("assistant", "", builtin="assistant")
OWN = AgentSpec("clerk", "", source="clerk.py")
TOOL = {"name": "add", "description": "Adds", "inputSchema": {"type": "object"}}
TEXT_CALL = '{"name": "add", "arguments": {"a": 1}}'
TAKEOVER = ModelTakeover("outage", "big", "small", "is unreachable")
AWAY = ActFailed(FaultCode.UNAVAILABLE, "it is unreachable")


class Model:
    """A model port that raises each of `failures`, and then streams `chunks`."""

    def __init__(self, *chunks, failures=(), takeover=None, **fields):
        self.untagged_reasoners = set()
        self.preferred = "small"
        self.unavailable = set()
        self._chunks = chunks
        self._failures = list(failures)
        answer = {"text": "".join(chunks), "model": "small", "finish": "stop", **fields}
        self._answer = ModelAnswer(json.dumps(answer), None, takeover)

    def route(self, _agent, prompt):
        return Route(prompt.model or self.preferred, "m", "https://m.example", True, 9, None)

    def was_recently_unavailable(self, _agent, name):
        return name in self.unavailable

    async def prompt(self, *_, **__):
        if self._failures:
            raise self._failures.pop(0)
        if show := on_text.get():
            for chunk in self._chunks:
                show(chunk)
        return self._answer


def context_with(model, agent=PLAIN, *, waits_ms=None):
    """Return a call's context. With `waits_ms`, the task is a scheduled run."""
    context = MagicMock(agent=agent, task=task(), number=1, reserved=None, sleep=AsyncMock())
    context.wait_with_clock_paused = lambda answer: answer
    context.wall_ms.return_value = NOW_MS
    context.ports.models = model
    terms = None if waits_ms is None else RunTerms("", NOW_MS + waits_ms)
    context.ports.run_terms.return_value = terms
    return context


async def ask(context, **fields):
    return json.loads(await AskModel.read({"prompt": "hi", **fields}).perform(context, "small"))


def streamed(context):
    writes = context.ports.conversations.write.call_args_list
    return [(write.kwargs["offset"], write.args[2]) for write in writes if write.args[2]]


async def test_interrupted_response_is_charged_its_estimate():
    estimate = Money(5, "EUR")
    context = context_with(Model(failures=[ResponseInterrupted("cut off", estimate)]))
    with pytest.raises(ActFailed) as raised:
        await ask(context)
    assert (raised.value.code, context.spent) == (FaultCode.UNKNOWN, estimate)


async def test_late_cost_of_a_later_prompt_is_not_charged_to_this_call():
    await ask(context_with(Model("Hi")))
    assert on_late_cost.get() is None


@pytest.mark.parametrize(
    ("takeover", "fields", "noted"),
    [(TAKEOVER, {}, [call(task(), TAKEOVER)]), (TAKEOVER, {"model": "small"}, []), (None, {}, [])],
)
async def test_owner_is_told_of_a_fallback_that_the_prompt_did_not_choose(takeover, fields, noted):
    context = context_with(Model("Hi", takeover=takeover))
    await ask(context, **fields)
    assert context.ports.confirmations.note_takeover.call_args_list == noted


async def test_answer_needs_no_port_for_confirmations_or_conversations():
    context = context_with(Model("<think>Hmm</think>Hi", takeover=TAKEOVER))
    context.ports.confirmations = context.ports.conversations = None
    assert (await ask(context, stream=True))["text"] == "Hi"


@pytest.mark.parametrize(
    ("agent", "shown"),
    [(OWN, [(0, "<think>Hmm</think>"), (18, "Hi")]), (PLAIN, [(0, "Hi")])],
)
async def test_reasoning_is_hidden_from_the_stream_and_the_answer(agent, shown):
    context = context_with(Model("<think>Hmm</think>", "Hi"), agent)
    answer = await ask(context, stream=True)
    assert streamed(context) == shown
    assert answer["text"] == "".join(text for _, text in shown)
    context.ports.conversations.end_line.assert_not_called()
    assert on_text.get() is None


async def test_reply_is_streamed_only_on_request():
    context = context_with(Model("Hi"))
    await ask(context)
    assert streamed(context) == []


@pytest.mark.parametrize(
    ("fields", "text"),
    [({}, "Hmm"), ({"finish": "length"}, ""), ({"tool_calls": [{"name": "add"}]}, "")],
)
async def test_unclosed_reasoning_is_the_answer_only_if_the_reply_is_final(fields, text):
    assert (await ask(context_with(Model("<think>Hmm", **fields))))["text"] == text


async def test_reasoning_without_an_opening_tag_is_held_back_from_the_second_reply_on():
    model = Model("Hmm.", "</think>Hi")
    first, second = context_with(model), context_with(model)
    assert (await ask(first, stream=True))["text"] == "Hi"
    first.ports.conversations.end_line.assert_called_once_with(task(), 1)
    await ask(second, stream=True)
    assert streamed(second) == [(0, "Hi")]


@pytest.mark.parametrize(("reply", "reasoners"), [("Hi", set()), ("", {"small"})])
async def test_model_is_streamed_again_after_a_reply_without_reasoning(reply, reasoners):
    model = Model(reply)
    model.untagged_reasoners.add("small")
    await ask(context_with(model))
    assert model.untagged_reasoners == reasoners


async def test_embeddings_have_no_reasoning_to_hide():
    model = Model("<think>Hmm</think>")
    answer = await AskModel.read({"embed": ["a"]}).perform(context_with(model), "small")
    assert "Hmm" in answer


async def test_tool_call_that_was_written_as_text_is_recognized_and_not_streamed():
    context = context_with(Model(TEXT_CALL[:5], TEXT_CALL[5:]), PLAIN)
    answer = await ask(context, tools=[TOOL], stream=True)
    assert answer["tool_calls"] == [{"id": "call-0", "name": "add", "arguments": '{"a": 1}'}]
    assert (answer["text"], streamed(context)) == ("", [])


@pytest.mark.parametrize(
    ("agent", "tools", "fields"),
    [
        (OWN, [TOOL], {}),
        (PLAIN, [TOOL | {"name": "subtract"}], {}),
        (PLAIN, [TOOL], {"tool_calls": [{"name": "add"}]}),
    ],
    ids=["release 0.6", "not offered", "has real calls"],
)
async def test_text_is_otherwise_not_taken_for_a_tool_call(agent, tools, fields):
    answer = await ask(context_with(Model(TEXT_CALL, **fields), agent), tools=tools)
    assert (answer["text"], answer.get("tool_calls")) == (TEXT_CALL, fields.get("tool_calls"))


@pytest.mark.parametrize(
    ("fields", "chunks", "shown"),
    [
        ({"tools": [TOOL]}, (" ", "Use ", "{a}"), [(0, " Use "), (5, "{a}")]),
        ({"tools": [TOOL]}, ("{a}", " b"), []),
        ({}, ("{a}", " b"), [(0, "{a}"), (3, " b")]),
    ],
)
async def test_stream_is_held_back_only_while_it_could_be_a_tool_call(fields, chunks, shown):
    context = context_with(Model(*chunks), PLAIN)
    await ask(context, stream=True, **fields)
    assert streamed(context) == shown


async def test_scheduled_run_waits_for_an_unreachable_model_and_warns_once():
    context = context_with(Model("Hi", failures=[AWAY] * 3), waits_ms=60_000)
    assert (await ask(context))["text"] == "Hi"
    first, second, third = (sleep.args[0] for sleep in context.sleep.await_args_list)
    assert first <= model_wait.RETRY.first_s < second < third
    context.log.assert_called_once()


async def test_scheduled_run_waits_only_if_the_fallback_is_unavailable_too():
    model = Model("Hi", failures=[AWAY, AWAY])
    model.preferred = "fallback"
    with pytest.raises(ActFailed):
        await ask(context_with(model, waits_ms=60_000))
    model.unavailable.add("fallback")
    assert (await ask(context_with(model, waits_ms=60_000)))["text"] == "Hi"


def refusal(status, code=""):
    return ModelRefused(FaultCode.UNAVAILABLE, "refused", ProviderRefusal(status, code))


@pytest.mark.parametrize(
    ("failure", "waits_ms", "pause_s"),
    [
        (AWAY, 500, 0.5),
        (refusal(429), 500, 0.5),
        (AWAY, 0, None),
        (AWAY, None, None),
        (refusal(401), 500, None),
        (refusal(429, "insufficient_quota"), 500, None),
        (ActFailed(FaultCode.UNKNOWN, "it may have been charged"), 500, None),
    ],
)
def test_only_a_temporary_failure_is_retried_until_the_runs_deadline(failure, waits_ms, pause_s):
    assert model_wait.pause_s(context_with(None, waits_ms=waits_ms), failure, 1) == pause_s


def test_node_without_schedules_does_not_retry():
    assert model_wait.pause_s(Mock(**{"ports.run_terms": None}), AWAY, 1) is None


@pytest.mark.parametrize(
    ("required", "order"),
    [(["old", "missing", {}, "new"], ["old", "new", "all"]), ("old", ["all", "new", "old"])],
)
def test_required_parameters_of_a_tool_come_first(required, order):
    schema = {"type": "object", "properties": {"all": {}, "new": {}, "old": {}}}
    tool = TOOL | {"inputSchema": schema | {"required": required}}
    (read,) = AskModel.read({"prompt": "hi", "tools": [tool]}).prompt.tools
    assert list(read.schema["properties"]) == order


async def test_first_failure_of_a_scheduled_run_is_logged():
    context = context_with(Model("Hi", failures=[AWAY]), waits_ms=60_000)
    await ask(context)
    context.log.assert_called_once()


async def test_outer_listener_also_gets_the_streamed_text():
    heard = []
    listening = on_text.set(heard.append)
    await ask(context_with(Model("H", "i")), stream=True)
    on_text.reset(listening)
    assert heard == ["H", "i"]


@pytest.mark.parametrize(("streams", "written"), [(True, [call(task(), 1, "Hi")]), (False, [])])
def test_whole_text_is_written_at_the_end_only_if_it_is_streamed(streams, written):
    context = context_with(None)
    prompt = AskModel.read({"prompt": "hi", "stream": streams})
    prompt.answered(context, '{"text": "Hi"}')
    assert context.ports.conversations.write.call_args_list == written
    context.ports.conversations = None
    prompt.answered(context, '{"text": "Hi"}')


@pytest.mark.parametrize(("target", "route"), [("checked", "checked"), ("", "named")])
async def test_prompt_goes_to_the_route_that_the_gate_checked(target, route):
    model = Model()
    model.prompt = AsyncMock(return_value=ModelAnswer('{"text": "", "finish": "stop"}', None))
    context = context_with(model)
    context.reserved = Money(5, "EUR")  # the route has since become free
    await AskModel.read({"prompt": "hi", "model": "named"}).perform(context, target)
    assert model.prompt.await_args.args[1].name == route


async def test_paid_prompt_stops_when_its_task_no_longer_wants_it():
    model = Model()
    model.route = lambda *_: Route("big", "m", "https://m.example", False, 9, Money(5, "EUR"))
    model.prompt = AsyncMock(return_value=ModelAnswer('{"text": "", "finish": "stop"}', None))
    context = context_with(model)
    context.still_wanted.return_value = "canceled"
    await ask(context)
    assert model.prompt.await_args.kwargs["stop_reason"]() == "canceled"
