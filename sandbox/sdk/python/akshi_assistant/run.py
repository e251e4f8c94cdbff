"""The loop of one assistant run: ask the model, run its tool calls, and stop at a limit."""

import json
import re
from typing import Any

import akshi
from akshi_assistant.calls import ToolRunner
from akshi_assistant.messages import user_message
from akshi_assistant.node import Reporter, typed_value
from akshi_assistant.prompt import Prompt
from akshi_assistant.window import Window
from akshi_schema import object_schema, portable, problem_in, schema_of
from akshi_schema.plain import Mismatch
from akshi_values import GiveUp, Json, Reply

PAID_TOKENS_MAX = 200_000  # per run, unless `max_tokens` is set
EMPTY_REPLIES_MAX = 2  # in a row; a model that ignores one reminder ignores the later ones too
_CUT_OFF = ("length", "max_tokens", "model_context_window_exceeded")  # finish reasons
_FILTERED = ("content_filter", "refusal", "SAFETY", "safety")


class Unfinished(GiveUp):
    """The assistant hit a limit before producing an answer, or the model refused to answer.

    Attributes:
        limit: "max_tokens", "max_turns" or "max_stalled_turns" if that limit was hit, else empty.
        used: What the run had used when it hit that limit, such as "12 turns".
    """

    limit = ""
    used = ""


def at_limit(limit: str, used: str) -> Unfinished:
    remedy = f"raise {limit} of the Assistant"
    if limit == "max_stalled_turns":
        remedy = "the model repeats itself; use a larger model, or raise max_stalled_turns"
    error = Unfinished(f"the assistant has no answer after {used}: {remedy}")
    error.limit = limit
    error.used = used
    return error


class RunSettings:
    """The arguments of an `Assistant` that concern its model and its limits."""

    def __init__(
        self,
        *,
        returns: Any,
        model: str | None,
        reasoning_effort: str | None,
        max_turns: int,
        max_stalled_turns: int | None,
        max_tokens: int | None,
        max_cost: str | None,
        summarizes: bool,
        names_tools: bool,
    ) -> None:
        self.returns = returns
        self.schema, self.is_wrapped = _answer_schema(returns)
        self.model = model
        self.reasoning_effort = reasoning_effort
        self.max_turns = max_turns
        self.max_stalled_turns = max_stalled_turns
        self.max_tokens = PAID_TOKENS_MAX if max_tokens is None else max_tokens
        self.counts_free_tokens = max_tokens is not None
        self.max_cost = parse_cost(max_cost) if max_cost else None
        self.summarizes = summarizes
        self.names_tools = names_tools


class Run:
    """The state of one assistant run: its prompt, tools and usage."""

    def __init__(
        self,
        settings: RunSettings,
        prompt: Prompt,
        tools: ToolRunner,
        reporter: Reporter,
        *,
        streams: bool,
    ) -> None:
        self._settings = settings
        self._prompt = prompt
        self._tools = tools
        self._streams = streams
        ask_summary = self._ask_summary if settings.summarizes else None
        self._window = Window(prompt, reporter, route=settings.model or "", ask_summary=ask_summary)
        self._new_turns = 0  # turns that made a new tool call
        self._empty_replies = 0  # in a row
        self._tokens = 0
        self._micros = 0

    def answer(self) -> tuple[Any, str]:
        """Run the loop, and return the parsed answer and its raw text."""
        turns = 0
        while (left := self._turns_left(turns) - 1) >= 0:
            reply = self._ask()
            turns += 1
            is_empty = not (reply.text.strip() or reply.tool_calls)
            self._empty_replies = self._empty_replies + 1 if is_empty else 0
            if reply.tool_calls and self._prompt.tools:
                if self._streams and reply.text.strip():
                    akshi.task.write("\n\n")  # before the text of the next turn
                if left:
                    known = self._tools.distinct_calls
                    self._prompt.added += self._tools.run(reply, is_last=left == 1)
                    if self._tools.distinct_calls > known:
                        self._new_turns += 1
                    self._prompt.drop_images()
                continue
            if reply.refusal or (reply.finish in _FILTERED and not reply.text.strip()):
                raise Unfinished(f"the model refused: {reply.refusal or reply.finish}")
            answer, problem = self._read(reply.text)
            if problem is None:
                return answer, reply.text
            if reply.finish in _CUT_OFF:  # another turn would cost as much, and end the same way
                what = "its answer" if reply.text.strip() else "thinking"
                raise Unfinished(
                    f"model {reply.model} used all of max_tokens for {what}: raise max_tokens of"
                    " its route in runtime.toml, or lower reasoning_effort"
                )
            if self._empty_replies == EMPTY_REPLIES_MAX:
                raise Unfinished(
                    f"model {reply.model} sent {self._empty_replies} empty replies: say it in other"
                    " words, or use a larger model"
                )
            if reply.text.strip():
                self._prompt.added.append(reply.message)
            self._prompt.added.append(user_message(problem))
        limit = "max_stalled_turns" if turns < self._settings.max_turns else "max_turns"
        raise at_limit(limit, f"{turns} turns")

    def _turns_left(self, turns: int) -> int:
        """Return how many more model replies are allowed after the first `turns`.

        For the `max_stalled_turns` limit, this assumes that no further reply contains a new tool
        call.
        """
        left = self._settings.max_turns - turns
        max_stalled = self._settings.max_stalled_turns
        return left if max_stalled is None else min(left, max_stalled - (turns - self._new_turns))

    def _ask(self) -> Reply:
        settings = self._settings
        if self._tokens >= settings.max_tokens:
            raise at_limit("max_tokens", f"{self._tokens} tokens")
        if settings.max_cost and self._micros >= settings.max_cost[0]:
            raise Unfinished("the assistant reached max_cost without an answer")
        return self._window.send(self._send)

    def _send(self) -> Reply:
        messages = self._prompt.messages
        reply = akshi.inference.prompt(
            messages,
            model=self._settings.model,
            tools=self._prompt.tools,
            schema=self._settings.schema and portable(self._settings.schema),
            reasoning_effort=self._settings.reasoning_effort,
            stream=self._streams,
        )
        return self._counted(messages, reply)

    def _ask_summary(self, messages: list[Json]) -> Reply:
        return self._counted(messages, akshi.inference.prompt(messages, model=self._settings.model))

    def _counted(self, messages: list[Json], reply: Reply) -> Reply:
        """Add the tokens and the cost of `reply` to the run's usage, and return `reply`."""
        settings = self._settings
        if reply.cost or settings.counts_free_tokens:
            self._tokens += reply.tokens_in or _guessed_tokens(messages)
            self._tokens += reply.tokens_out or len(reply.text) // 3
        if settings.max_cost and reply.cost:
            micros, currency = parse_cost(reply.cost)
            if currency != settings.max_cost[1]:
                raise Unfinished(f"max_cost must be in the model's currency, {currency}")
            self._micros += micros
        return reply

    def _feedback_on_empty_reply(self) -> str:
        if not self._settings.names_tools or self._settings.schema is not None:
            return "Your answer is empty. Answer the question."
        if not self._prompt.tools:
            return "Write your answer in plain words."
        # Ollama drops a call to a tool that was not offered, so the reply arrives empty.
        names = ", ".join(tool["name"] for tool in self._prompt.tools)
        warning = " Do not repeat a call that succeeded." if self._tools.distinct_calls else ""
        return (
            f"Your reply was empty. If a tool can help, call it by its exact name: {names}."
            f"{warning} Otherwise answer in plain words."
        )

    def _read(self, text: str) -> tuple[Any, str | None]:
        """Parse the model's answer. Return (value, None), or (None, feedback for the model)."""
        if not text.strip():
            return None, self._feedback_on_empty_reply()
        if self._settings.schema is None:
            return text, None
        try:
            value = json.loads(_without_fence(text))
        except ValueError as malformed:
            return None, f"Your answer is not JSON ({malformed}). Answer with the JSON alone."
        problem = problem_in(value, self._settings.schema, "your answer")
        if problem is None:
            value = value["answer"] if self._settings.is_wrapped else value
            try:
                return typed_value(self._settings.returns, value), None
            except Mismatch as mismatch:
                problem = str(mismatch)
        return None, f"Correct your answer: {problem}. Answer with the whole JSON again."


def _guessed_tokens(messages: list[Json]) -> int:
    """Estimate a prompt's tokens, for providers that do not report usage."""
    return len(str([{**message, "images": ()} for message in messages])) // 3


def _answer_schema(returns: Any) -> tuple[Json | None, bool]:
    """Return (JSON schema, is_wrapped) for a model answer of the type `returns`.

    The schema is None for plain text. A type that is not a JSON object is wrapped in an object with
    the single property "answer".
    """
    schema = None if returns is str else schema_of(returns)
    if schema is None or schema.get("type") == "object":
        return schema, False
    # Providers require an object, so wrap any other type in one.
    return object_schema({"answer": returns}, ["answer"]), True


def _without_fence(text: str) -> str:
    """Strip the Markdown code fence that many models put around JSON."""
    fenced = re.search(r"```(?:json)?\s*\n(.*?)\n\s*```", text, re.DOTALL)
    return fenced[1] if fenced else text


def parse_cost(text: str) -> tuple[int, str]:
    """Return the micro-units and the currency of an amount such as "0.0002USD"."""
    amount = re.fullmatch(r"(\d+)(?:\.(\d{1,6}))?([A-Z]{3,8})", text)
    if amount is None:
        raise ValueError(f'{text!r} is not an amount such as "0.50USD"')
    return int(amount[1]) * 1_000_000 + int((amount[2] or "").ljust(6, "0")), amount[3]
