"""Host functions to ask the task's sender a question, stream text, and read earlier turns.

These need no capability. The node stores each question and its reply, so a task can wait for days
without a process. Streamed text is only a preview. Replay submits it again, and the port
deduplicates it by call number.
"""

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol, Self

from identity.blobs import SCHEME
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.base import (
    Allow,
    CallContext,
    CallWithoutTarget,
    Deny,
    Effect,
    NodeState,
    WaitTerms,
    entry_text,
    no_flow,
    require_between_one_and,
    require_port,
)
from sandbox.errors import FaultCode, MalformedInput
from sandbox.formats import guest_json
from sandbox.rules.labels import Carrier, Flow

if TYPE_CHECKING:
    from sandbox.ports import TaskRun

HISTORY_MAX: Final = 1_000  # messages per call
TIMEOUT_MS_MAX: Final = (1 << 32) - 1  # 49 days, more than a task lives
NO_REPLY: Final = "null"


class ConversationPort(Protocol):
    """Carries questions, replies and streamed text between a task and its sender.

    In every method, `number` is the index of a host call within its task.
    """

    def ask(self, task_id: bytes, number: int, parts_json: str) -> None:
        """Send a question to the task's sender, as part of the open database transaction."""

    def reply_to(self, task_id: bytes, number: int) -> str | None:
        """Return the reply to the question that host call `number` asked, or None if there is none.

        The reply is an A2A Message.
        """

    def has_asked(self, task_id: bytes, number: int) -> bool:
        """Return whether host call `number` asked the sender a question that was not withdrawn."""

    def withdraw(self, task_id: bytes, number: int | None) -> None:
        """Withdraw the task's unanswered question to its sender.

        If `number` is given, do so only if the host call with that index asked the question.
        """

    def reply_key(self, task_id: bytes) -> bytes:
        """Return the key that a task waits on in order to be woken when its sender replies."""

    def write(self, task: TaskRun, number: int, text: str, *, offset: int = 0) -> None:
        """Stream `text` to the sender, at `offset` within this call's output. Never raises."""

    def end_line(self, task: TaskRun, number: int) -> None:
        """End the current line of the task's streamed output. Never raises.

        This also sends any text that was held back to be checked for secrets.
        """

    def history(self, task_id: bytes, limit: int) -> str:
        """Return up to `limit` A2A Messages that directly precede the task, as a JSON array."""

    def earlier_task_with(self, task_id: bytes, text: str) -> bytes | None:
        """Return the ID of the conversation's most recent earlier task that mentions `text`.

        Return None if no earlier message contains `text`.
        """

    def keep_history(self, task_id: bytes) -> None:
        """Treat the task as part of an ongoing conversation, even without a context ID."""

    def reply(
        self,
        task_id: bytes,
        number: int,
        *,
        to: str,
        parts_json: str,
        question_id: str | None = None,
    ) -> None:
        """Reply to the question of the subtask `to`, in the open transaction.

        If `question_id` is given, raise PortRefused unless that question is the open one.
        """


def conversations_of(context: CallContext) -> ConversationPort:
    """Return the node's conversation service, or raise `ActFailed` if it has none."""
    why = "the sender of this task cannot be asked questions"
    return require_port(context.ports.conversations, why)


@dataclass(frozen=True, slots=True)
class GiveUpCall(CallWithoutTarget):
    """The form `{"withdraw": NUMBER}` of `task.ask`: withdraw a started call's approval request."""

    name = "task.ask"
    capability = None
    effect = Effect.READ
    flow = no_flow

    number: int

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        return NO_REPLY

    def answered(self, context: CallContext, answer: str) -> None:  # noqa: ARG002 - override
        # Unlike `perform`, this also runs in a replay, where the started call may be waiting again.
        context.give_up(self.number)


@dataclass(frozen=True, slots=True)
class AskSender(CallWithoutTarget):
    """Ask the task's sender a question, and return the reply as an A2A Message.

    The question is a list of A2A parts, or an object with `parts` and an optional `timeout_ms`. In
    the object form, the call can also return without a reply: when it times out, or when a later
    call with `{"withdraw": true}` withdraws the question.
    """

    name = "task.ask"
    past_tense = "asked its sender"
    capability = None
    effect = Effect.READ  # the question is sent once, by `begin`
    is_kept = True

    parts_json: str
    may_end: bool = False
    timeout_ms: int | None = None

    @classmethod
    def read(cls, question: object) -> Self | GiveUpCall:  # type: ignore[override]
        if not isinstance(question, dict):
            return cls(guest_json.check_parts(question))
        if question.keys() == {"withdraw"} and type(question["withdraw"]) is int:
            return GiveUpCall(question["withdraw"])
        if question == {"withdraw": True}:
            return cls("")
        timeout_ms = question.get("timeout_ms")
        is_time = type(timeout_ms) is int and 0 <= timeout_ms <= TIMEOUT_MS_MAX
        if question.keys() - {"parts", "timeout_ms"} or not (timeout_ms is None or is_time):
            raise MalformedInput(
                "a question to the task's sender may only have parts (its content) and a "
                f"timeout_ms from 0 to {TIMEOUT_MS_MAX}"
            )
        return cls(guest_json.check_parts(question.get("parts")), True, timeout_ms)

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:  # noqa: ARG002 - override
        if agent.world:  # a page could otherwise make it ask for private data
            return Deny(FaultCode.NOT_ALLOWED, "a web agent cannot ask its sender questions")
        return Allow()

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        return Flow(carrier=Carrier.REPLY)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        port = conversations_of(context)
        task_id = context.task.id
        number = context.number
        if not self.parts_json:
            port.withdraw(task_id, None)
            return NO_REPLY
        if SCHEME in self.parts_json and context.ports.blobs is not None:
            context.ports.blobs.check(task_id, self.parts_json)
        port.end_line(context.task, number)

        def poll() -> str | None:
            is_withdrawn = self.may_end and not port.has_asked(task_id, number)
            return NO_REPLY if is_withdrawn else port.reply_to(task_id, number)

        waiting = WaitTerms(
            "a reply",
            (port.reply_key(task_id),),
            timeout_ms=self.timeout_ms,
            is_open_ended=True,
            is_for_person=True,
        )
        begin = partial(port.ask, task_id, number, self.parts_json)
        reply = await context.wait_until(poll, waiting, begin=begin) or poll()
        if reply is None:
            port.withdraw(task_id, number)
        return reply or NO_REPLY

    def answered(self, context: CallContext, answer: str) -> None:  # noqa: ARG002 - override
        if context.ports.conversations is not None:
            context.ports.conversations.end_line(context.task, context.number)
        context.extend_deadline()


@dataclass(frozen=True, slots=True)
class WriteText(CallWithoutTarget):
    """Stream the next chunk of the result to the task's sender."""

    name = "task.write"
    capability = None
    effect = Effect.NONE
    flow = no_flow
    is_synchronous = True

    text: str

    @classmethod
    def read(cls, text: str) -> Self:
        return cls(entry_text(text))

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        self.answered(context, "")  # called here so that the time is charged to the agent
        return ""

    def answered(self, context: CallContext, answer: str) -> None:  # noqa: ARG002 - override
        if context.ports.conversations is not None:
            context.ports.conversations.write(context.task, context.number, self.text)
        context.extend_deadline()


@dataclass(frozen=True, slots=True)
class ReadHistory(CallWithoutTarget):
    """Return the last messages of the conversation before this task."""

    name = "task.history"
    capability = None
    effect = Effect.NONE
    is_synchronous = True

    limit: int

    @classmethod
    def read(cls, limit: int) -> Self:
        return cls(require_between_one_and("limit", limit, HISTORY_MAX))

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        return Flow(carrier=Carrier.HISTORY)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        port = context.ports.conversations
        return "[]" if port is None else port.history(context.task.id, self.limit)

    def answered(self, context: CallContext, answer: str) -> None:  # noqa: ARG002 - override
        if context.ports.conversations is not None:
            context.ports.conversations.keep_history(context.task.id)


FUNCTIONS: Final = (AskSender, WriteText, ReadHistory)
