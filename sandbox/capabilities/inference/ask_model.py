"""The `inference.prompt` host call, and the port through which it reaches the node's models."""

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, Self, cast

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.builtin import ASSISTANT, RESEARCH
from sandbox.capabilities.base import (
    AGENT_LEFT,
    CLIENT_LEFT,
    Allow,
    CallContext,
    CallPreview,
    CallWithoutTarget,
    Deny,
    Effect,
    HostCall,
    NodeState,
    Unreadable,
    no_flow,
    require_port,
)
from sandbox.capabilities.inference import model_wait
from sandbox.capabilities.inference.answer import ModelAnswer, with_text_calls
from sandbox.capabilities.inference.display import fits_approval, shown_of, with_digests
from sandbox.capabilities.inference.parsing import read_flag, read_prompt
from sandbox.capabilities.inference.prompt import Prompt, Table
from sandbox.capabilities.inference.route import Route
from sandbox.errors import ActFailed, FaultCode, PortRefused
from sandbox.formats import guest_json
from sandbox.formats.original import Original
from sandbox.formats.text_calls import may_become_calls
from sandbox.formats.think_tags import ThinkFilter, lone_close_end, without_thinking
from sandbox.hostcall import PROMPT_BYTES_MAX
from sandbox.rules.budget import INFERENCE, Cost, Headroom, Money

if TYPE_CHECKING:
    from sandbox.ports import Ports, StopCheck


_FACT_CHARS_MAX = 200  # keeps a client's field names from bloating the audit record
_CUT_OFF = ("length", "max_tokens")  # the finish reasons of a truncated response
# An optional callback that receives the model's text as it streams in.
on_text: ContextVar[Callable[[str], None] | None] = ContextVar("on_text", default=None)
# An optional callback that receives the cost of a response that outlasts its task.
on_late_cost: ContextVar[Callable[[Money], None] | None] = ContextVar("on_late_cost", default=None)


class ResponseInterrupted(ActFailed):
    """A response from a model that another node serves was cut off.

    The call is charged `estimate` instead of the full amount reserved for it. An underestimate
    cannot cause overspending, because the serving node enforces its own limit on the real cost.
    """

    def __init__(self, why: str, estimate: Money | None) -> None:
        super().__init__(FaultCode.UNKNOWN, why)
        self.estimate = estimate


class ModelPort(Protocol):
    """The node's access to language models.

    Attributes:
        untagged_reasoners: The routes whose last reply had reasoning without an opening tag.
    """

    untagged_reasoners: set[str]

    def route(self, agent: str, prompt: Prompt) -> Route:
        """Choose the model for a prompt, and return it with its maximum cost. This sends nothing.

        Raises:
            PortRefused: there is no such route.
        """

    async def prompt(
        self, agent: str, route: Route, prompt: Prompt, *, stop_reason: StopCheck
    ) -> ModelAnswer:
        """Send the prompt, and return the model's response with the node's secrets redacted."""

    def was_recently_unavailable(self, agent: str, name: str) -> bool:
        """Return whether the model `name` was recently unavailable when `agent` called it."""


@dataclass(frozen=True, slots=True)
class AskModel(CallWithoutTarget):
    """Call a model, and return its response as JSON."""

    name = "inference.prompt"
    past_tense = "asked a model"
    capability = Capability.INFERENCE
    effect = Effect.OUTSIDE
    flow = no_flow  # the owner chose the providers that see prompts
    is_repeatable = True
    has_other_targets = True
    json_bytes_max = PROMPT_BYTES_MAX

    prompt: Prompt
    # The guest's JSON with its images replaced by digests, for display in approval requests.
    written: Table = field(default_factory=dict, compare=False)
    streams: bool = False  # stream the text to the task's sender
    # A long prompt's summary, precomputed in a thread.
    shown: str = field(default="", compare=False)

    @classmethod
    def read(cls, prompt: object) -> Self:
        found = read_prompt(prompt)
        table = cast(Table, prompt)
        written = with_digests(table) if found.images_bytes else table
        shown = shown_of(written, guest_json.write(written, is_long=True)) if found.is_long else ""
        return cls(found, written, streams=bool(read_flag(table, "stream")), shown=shown)

    @classmethod
    def of_program(cls, read: HostCall, original: Original) -> HostCall:
        """Attach an API client's `original` request to the host call that it was parsed into.

        `read` is the result of parsing: an `AskModel`, or an `Unreadable` if parsing failed. An
        `Unreadable` is replaced with a valid call if `original` can be forwarded to the model
        provider without translation.
        """
        passed = original.passed
        if isinstance(read, Unreadable) and passed is not None:
            original.problem = original.problem or read.why
            read = cls(Prompt((), original.route))
        if not isinstance(read, cls):
            return read
        shown = read.shown if passed is None else passed.shown  # must cover what is sent
        return replace(read, prompt=replace(read.prompt, original=original), shown=shown)

    @classmethod
    def scope_of_shown(cls, arguments: Sequence[object], target: str) -> str:  # noqa: ARG003 - the route decides
        return cls(Prompt(())).scope(target)

    @property
    def images_bytes(self) -> int:
        return self.prompt.images_bytes

    @property
    def shown_arguments(self) -> tuple[str, ...] | None:
        return (self.shown or shown_of(self.written, guest_json.write(self.written)),)

    def unabridged(self) -> bytes:
        """Return the whole prompt if `shown_arguments` only summarizes it, or else no bytes."""
        if self.prompt.original and (passed := self.prompt.original.passed):
            return passed.unabridged.encode()
        text = guest_json.write(self.written, is_long=self.prompt.is_long)
        return b"" if fits_approval(text) else text.encode()

    @property
    def risk_fields(self) -> tuple[str, ...]:
        passed = self.prompt.original.passed if self.prompt.original else None
        return tuple(dict.fromkeys((*self.prompt.fields, *(passed.fields if passed else ()))))

    def preview(self, agent: str, ports: Ports) -> CallPreview:
        if ports.models is None:
            return CallPreview()
        try:
            route = ports.models.route(agent, self.prompt)
        except PortRefused as refused:
            return CallPreview(problem=refused.fault)
        return replace(self._preview(route, Headroom()), within=partial(self._preview, route))

    def _preview(self, route: Route, room: Headroom) -> CallPreview:
        route = route.within(room)
        cost = None if route.ceiling is None else Cost(route.ceiling, INFERENCE, route.origin)
        facts = [("route", f"{route.name}: {route.why}")] if route.why else []
        if route.is_passed and self.prompt.original and (passed := self.prompt.original.passed):
            facts.append(("passed", passed.sha256))
            if passed.left_out:
                facts.append(("left_out", " ".join(passed.left_out)[:_FACT_CHARS_MAX]))
        if route.restrictions:
            facts.append(("restrictions", " ".join(route.restrictions)[:_FACT_CHARS_MAX]))
        if route.is_lowered:
            facts.append(("max_tokens", f"{route.max_tokens}, not {route.wanted_tokens}"))
        return CallPreview(cost=cost, target=route.name, fields=route.fields, facts=tuple(facts))

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:  # noqa: ARG002 - override
        return Allow(state.target)

    async def perform(self, context: CallContext, target: str) -> str:
        models = require_port(context.ports.models, "this node has no models")
        # Do not use `context.waited`, which would interrupt the call on cancellation. The port
        # handles that, because only it knows whether the request has already left the node.
        with context.paying(), self._streaming(context, target) as streamed:
            try:
                answered = await context.wait_with_clock_paused(
                    self._ask_with_retries(context, models, target)
                )
            except ResponseInterrupted as interrupted:
                context.spent = interrupted.estimate
                raise
        context.spent = answered.cost
        # A prompt that names the fallback model has not fallen back.
        if answered.takeover and self.prompt.model is None and context.ports.confirmations:
            context.ports.confirmations.note_takeover(context.task, answered.takeover)
        answer = answered.json
        if _hides_reasoning(context.agent) and not self.prompt.embed:
            answer = _without_reasoning(context, json.loads(answer), "".join(streamed))
        if self._accepts_text_calls(context):
            answer = with_text_calls(answer, {tool.name for tool in self.prompt.tools})
        return answer

    def _accepts_text_calls(self, context: CallContext) -> bool:
        return bool(context.agent.builtin and self.prompt.tools)

    @contextmanager
    def _streaming(self, context: CallContext, target: str) -> Iterator[list[str]]:
        """Stream the reply to the task's sender. Yield a list that collects the filtered text."""
        streamed: list[str] = []
        port = context.ports.conversations
        outer_listener = on_text.get()
        offset = 0
        if port is None or not self.streams:
            yield streamed
            return
        think_filter = None
        if _hides_reasoning(context.agent) and context.ports.models is not None:
            is_untagged = target in context.ports.models.untagged_reasoners
            think_filter = ThinkFilter(expects_lone_close=is_untagged)

        # The start of a reply is held back while it looks like a tool call.
        is_holding = self._accepts_text_calls(context)
        held = ""

        def show(text: str) -> None:
            nonlocal offset, held, is_holding
            if think_filter is not None:
                text = think_filter.feed(text)
            if is_holding:
                held += text
                if may_become_calls(held):
                    return
                text = held
                is_holding = False
            streamed.append(text)
            port.write(context.task, context.number, text, offset=offset)
            offset += len(text)
            if outer_listener is not None:
                outer_listener(text)

        token = on_text.set(show)
        try:
            yield streamed
        finally:
            on_text.reset(token)

    def answered(self, context: CallContext, answer: str) -> None:
        """Stream whatever part of the response text has not been sent yet."""
        if self.streams and context.ports.conversations is not None:
            text = json.loads(answer)["text"]
            context.ports.conversations.write(context.task, context.number, text)

    async def _ask_with_retries(
        self, context: CallContext, models: ModelPort, target: str
    ) -> ModelAnswer:
        """Send the prompt. For a scheduled run, keep retrying while the model is unreachable."""
        agent = context.task.agent
        failures = 0
        while True:
            try:
                return await self._ask(context, models, target)
            except ActFailed as failure:
                failures += 1
                pause_s = model_wait.pause_s(context, failure, failures)
                if pause_s is None:
                    raise
                other = models.route(agent, self.prompt).name
                if other != target and not models.was_recently_unavailable(agent, other):
                    raise  # the gate fails over to that model
                if failures == 1:
                    context.log("warning", f"the scheduled run waits for its model: {failure.why}")
            await context.sleep(pause_s)

    async def _ask(self, context: CallContext, models: ModelPort, target: str) -> ModelAnswer:
        # Pin the route by name. Otherwise the router might now pick one that the gate has not
        # checked.
        named = replace(self.prompt, model=target or self.prompt.model)
        route = models.route(context.task.agent, named)
        if context.reserved is not None:
            route = route.within(Headroom(at_once=context.reserved.micro))
            if route.ceiling is not None and route.ceiling > context.reserved:
                why = f"model {route.name} now costs more than was reserved; try again"
                raise ActFailed(FaultCode.UNAVAILABLE, why)

        def stop_reason() -> str | None:
            """Return the reason to abort the request, or None."""
            why = context.still_wanted()
            # The spending kill switch spares free models.
            if route.ceiling is None or why not in (None, AGENT_LEFT, CLIENT_LEFT):
                return why
            return context.still_paying() or why

        agent = context.task.agent
        token = on_late_cost.set(context.late_settlement())
        try:
            return await models.prompt(agent, route, self.prompt, stop_reason=stop_reason)
        finally:
            on_late_cost.reset(token)


def _hides_reasoning(agent: AgentSpec) -> bool:
    """Return whether `agent` passes replies on to its sender. Other agents get them unchanged."""
    return agent.builtin in (ASSISTANT, RESEARCH)


def _without_reasoning(context: CallContext, answer: dict[str, Any], streamed: str) -> str:
    """Return a model's `answer` without the reasoning in its text. `streamed` was already shown."""
    reply = answer["text"]
    is_answer = not answer.get("tool_calls") and answer["finish"] not in _CUT_OFF
    text = without_thinking(reply, is_answer=is_answer)
    if (models := context.ports.models) is not None and reply:
        # Remember a reply that had only a closing tag, so that the next one is filtered in time.
        models.untagged_reasoners.discard(answer["model"])
        if lone_close_end(reply):
            models.untagged_reasoners.add(answer["model"])
    if not text.startswith(streamed) and context.ports.conversations is not None:
        # The preview had the reasoning, so the final text is not its continuation.
        context.ports.conversations.end_line(context.task, context.number)
    return guest_json.write(answer | {"text": text})
