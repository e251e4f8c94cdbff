"""Run the tool calls that a model asks for, and turn each outcome into a message for the model."""

import json
import traceback
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Any

import akshi
from akshi_assistant.node import Reporter
from akshi_assistant.record import TurnRecord
from akshi_assistant.tools.base import (
    CanceledBeforeCall,
    NotCalled,
    Result,
    Shown,
    Tool,
    ToolSource,
    UserReply,
)
from akshi_attachments import marked
from akshi_schema import problem_in
from akshi_values import Fault, GiveUp, Json, Reply, ToolCall

CALLS_MAX = 16  # tool calls per turn
SAME_CALLS_MAX = 3  # the same tool with the same arguments, in one run
RESULT_CHARS_MAX = 20_000  # per tool result, about 5,000 tokens
_LAST_TURN = "These were the last tool calls. Answer now, with what you know."
# Without this, a small model answers a refused call by apologizing, or by claiming success.
_RETRY = (
    "Nothing was done. Do not answer yet. Answer only with a corrected tool call, or a question "
    "for the user."
)
_NOT_KEPT = "(This result was not kept.)"
_CANCELED = "It did not happen: the turn was canceled first."
_TOO_MANY_TO_RECORD = "This turn has too many tool calls; later turns will not see the oldest ones."
# Guidance for the model on how to proceed after each fault code.
_REFUSALS = {
    "unknown": "It is not known whether this happened. Do not repeat it; say so in your answer.",
    "unavailable": "It did not happen. Trying again later may help.",
    "rate-limited": "It did not happen: there were too many calls.",
    "invalid": "It did not happen. Correct the arguments.",
}


class _Call:
    """One tool call of a model, from its start to its result."""

    def __init__(self, request: ToolCall, at: int) -> None:
        self.request = request
        self.at = at  # its position in the model's reply
        self.pending: Callable[[], Result] | None = None  # starts it, or waits for its result
        self.result = Shown("", [])
        self.title = ""
        self.step = 0  # the number of its step, or 0 if it has none


class ToolRunner:
    """Runs the tool calls of one assistant run, and reports and records each of them."""

    def __init__(
        self,
        sources: Iterable[Tool | ToolSource],
        *,
        ask_user: Tool | None,
        overlaps: bool,
        reporter: Reporter,
        record: TurnRecord | None,
    ) -> None:
        self._tools: dict[str, Tool] = {}
        for source in sources:
            for tool in [source] if isinstance(source, Tool) else source.tools():
                name = tool.name
                while name in self._tools:
                    name = f"{name[:63]}_"
                self._tools[name] = tool
        if ask_user is not None:
            self._tools[ask_user.name] = ask_user
        self._listed = [name for name, tool in self._tools.items() if tool.is_listed]
        self.definitions: list[dict[str, Any]] = [
            self._tools[name].definition | {"name": name} for name in self._listed
        ]
        if akshi._host.runtime.is_node:
            for definition in self.definitions:  # a host call sorts the keys of every object
                if isinstance(properties := definition["inputSchema"].get("properties"), dict):
                    definition["order"] = list(properties)
        self.are_optional = all(tool.is_optional for tool in self._tools.values())
        self.shows_facts = any(tool.shows_facts for tool in self._tools.values())
        paragraphs = dict.fromkeys(tool.instructions for tool in self._tools.values())
        self.instructions = "".join(f"\n\n{text}" for text in paragraphs if text)
        self._overlaps = overlaps
        self._reporter = reporter
        self._record = record
        self._same: Counter[str] = Counter()
        self._replies = 0

    @property
    def distinct_calls(self) -> int:
        """The number of different calls so far."""
        return len(self._same)

    def run(self, reply: Reply, *, is_last: bool) -> list[Json]:
        """Run the tool calls in `reply`, and return the messages to add to the prompt.

        These are the model's own message, then one result per call, in order. If `is_last`, each
        result also tells the model to answer without further tool calls.
        """
        self._replies += 1
        if self._record is not None:
            atomic = {name for name, tool in self._tools.items() if tool.is_atomic}
            self._record.begin(reply, atomic=atomic)
        calls = [self._prepare(request, at) for at, request in enumerate(reply.tool_calls)]
        valid = [call for call in calls if call.pending]
        valid.sort(key=lambda call: not self._tools[call.request.name].starts_first)
        for may_overlap, group in groupby(valid, self._may_overlap):
            started = (call for call in group if self._starts(call, is_last=is_last))
            if may_overlap:
                akshi._together([partial(self._advance, call) for call in started])
            else:
                for call in started:
                    self._advance(call)
        messages = [reply.message]
        for call in calls:
            while call.pending:
                self._advance(call)
            content = f"{call.result.text}\n{_LAST_TURN}" if is_last else call.result.text
            message: Json = {"role": "tool", "tool_call_id": call.request.id, "content": content}
            images = call.result.images
            messages.append(message | {"images": images} if images else message)
        if self._record is not None and self._record.calls_left_out:
            self._reporter.tell(_TOO_MANY_TO_RECORD)
        return messages

    def _may_overlap(self, call: _Call) -> bool:
        """Return whether a call may run beside its neighbors, which could then miss its effect."""
        takes_action = self._tools[call.request.name].is_atomic
        return self._overlaps and not takes_action

    def _prepare(self, request: ToolCall, at: int) -> _Call:
        call = _Call(request, at)
        if problem := self._problem_with(request, at):
            self._end(call, Shown(problem, []), "failed")
            return call
        tool = self._tools[request.name]
        arguments = request.arguments
        assert isinstance(arguments, dict), "`_problem_with` has checked this"
        call.pending = lambda: tool.call(arguments)
        call.title = f"used {request.name}"
        if tool.title is not None:
            with suppress(Exception):  # the arguments have not been validated yet
                call.title = str(tool.title(arguments))
        if tool.intercept is None:
            call.step = self._reporter.step(call.title, "running")
        return call

    def _starts(self, call: _Call, *, is_last: bool) -> bool:
        """Let a call's tool intercept it. Return whether the call is to be made."""
        tool = self._tools[call.request.name]
        if tool.intercept is None:
            return True
        arguments = call.request.arguments
        assert isinstance(arguments, dict), "`_problem_with` has checked this"
        text = ""
        # After the last calls, the model could not make another one in this call's place.
        if not is_last and problem_in(arguments, tool.schema, tool.name) is None:
            with suppress(ValueError):  # the call itself reports a bad argument
                text = tool.intercept(arguments, self._replies)
        if text:
            self._end(call, Shown(text, []), "failed")
            return False
        call.step = self._reporter.step(call.title, "running")
        return True

    def _problem_with(self, request: ToolCall, at: int) -> str:
        """Return why a call is not made, or "". This counts the call as a repetition."""
        if request.name not in self._tools:
            return f"There is no tool {request.name}. The tools are {', '.join(self._listed)}."
        if isinstance(request.arguments, str):
            return "Not called: the arguments are not a JSON object."
        if at >= CALLS_MAX:
            return f"Not called: at most {CALLS_MAX} calls at once. Ask again for this one."
        key = json.dumps([request.name, request.arguments], sort_keys=True)
        self._same[key] += 1
        if self._same[key] > SAME_CALLS_MAX:
            return "Not called: you have made this very call before. Use its result."
        return ""

    def _advance(self, call: _Call) -> None:
        """Start a call or wait for it. It stays pending if the tool defers its result."""
        pending = call.pending
        assert pending is not None
        name = call.request.name
        try:
            result = pending()
        except CanceledBeforeCall:
            self._end(call, Shown(_CANCELED, []), "failed")
            raise
        except Exception as failure:
            is_canceled = isinstance(failure, Fault) and failure.code == "cancelled"
            if is_canceled or isinstance(failure, GiveUp):
                raise
            explanation = _explained(name, failure)
            if isinstance(failure, NotCalled):
                explanation += f" {_RETRY}"
            self._end(call, Shown(explanation, []), "failed")
            return
        if callable(result):
            call.pending = result
        elif isinstance(result, Shown):
            text = result.text or ("(see the images)" if result.images else "")
            self._end(call, Shown(_marked(name, text), result.images), "completed")
        else:
            is_trusted = self._tools[name].is_trusted or isinstance(pending, UserReply)
            is_marked = isinstance(result, str) and not is_trusted
            text = _marked(name, result) if is_marked else str(result) or "(nothing)"
            self._end(call, Shown(text, []), "completed")

    def _end(self, call: _Call, result: Shown, status: str) -> None:
        call.pending = None
        call.result = result
        if self._record is not None:
            is_kept = status == "failed" or self._tools[call.request.name].is_result_kept
            self._record.end(call.at, result.text if is_kept else _NOT_KEPT)
        if call.step:
            self._reporter.step(call.title, status, number=call.step)


def _explained(name: str, failure: Exception) -> str:
    """Return the message for the model about an exception that the tool `name` raised."""
    if isinstance(failure, NotCalled):
        return f"Not called: {failure}."
    if isinstance(failure, Fault):
        meaning = _REFUSALS.get(failure.code, "It did not happen, and will not: do not try again.")
        if failure.code == "approval-denied":  # the reason comes from the user, so it is trusted
            return f"{meaning} {failure.code}: {failure.why}"
        return f"{meaning} The reason:\n{_marked(name, str(failure))}"  # may come from a server
    # A bug in a tool: log it, and let the model continue.
    akshi.task.log("error", f"tool {name}: {traceback.format_exc()}"[-4_000:])
    return f"The tool failed:\n{_marked(name, f'{type(failure).__name__}: {failure}')}"


def _marked(source: str, text: str) -> str:
    """Truncate a tool result if necessary, and wrap it in untrusted-content markers."""
    if len(text) > RESULT_CHARS_MAX:
        text = f"{text[:RESULT_CHARS_MAX]}\n({len(text) - RESULT_CHARS_MAX} more characters)"
    return marked(source, text)
