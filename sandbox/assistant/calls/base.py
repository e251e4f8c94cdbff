"""The base class, the response format and the storage port of the assistant's host calls."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol, Self

from sandbox.assistant.ports import own_ports
from sandbox.capabilities.base import CallContext, CallWithoutTarget, require_port
from sandbox.capabilities.http_fetch import read_fetch
from sandbox.capabilities.reserved_urls import ASSISTANT
from sandbox.errors import MalformedInput

if TYPE_CHECKING:
    from sandbox.ports import TaskRun

TURN_BYTES_MAX: Final = 64 << 10  # one task's tool calls and results; about 16,000 tokens


class AssistantPort(Protocol):
    """Stores what assistants keep between tasks. Writes use the open transaction."""

    def local_zone_name(self) -> str:
        """Return the name of the machine's time zone, or "" if it is unknown."""

    def save_tool_history(self, task: TaskRun, text: str) -> None:
        """Store a task's tool calls and results for the later tasks of its conversation."""

    def tool_history(self, task: TaskRun) -> Mapping[str, str]:
        """Return the tool calls and results of the conversation's recent tasks, by message ID."""

    def save_notes(self, task: TaskRun, text: str) -> None:
        """Store an agent's notes on a task's conversation, replacing its earlier notes."""

    def conversation(self, task: TaskRun) -> Mapping[str, object] | None:
        """Return the notes and an index of the conversation's messages, or None if not stored."""

    def message_times(self, task: TaskRun) -> Mapping[str, int]:
        """Return when the task ("current") and the earlier requests (by number) were sent."""

    def wait_for_earlier_turns_ms(self, task: TaskRun) -> int:
        """Return how long to wait for the conversation's running tasks that have called tools."""

    def recall(self, task: TaskRun) -> list[str]:
        """Return the facts that the agent stored for the task's sender, oldest first."""

    def facts(self, task: TaskRun, *, is_private: bool) -> list[str]:
        """Return the sender's private or ordinary facts, oldest first."""

    def ordinary_facts(self, task: TaskRun) -> list[tuple[str, int]]:
        """Return the sender's ordinary facts and when they were stored, oldest first."""

    def has_private_facts(self, task: TaskRun) -> bool:
        """Return whether any fact for this sender was stored by a task with private data."""

    def is_chosen_private(self, task: TaskRun, fact: str, *, call_number: int | None) -> bool:
        """Return whether the owner approved the call `call_number` to store `fact` as private."""

    def remember(self, task: TaskRun, fact: str, *, call_number: int | None) -> None:
        """Store a fact for the task's sender. Raises ActFailed if the ordinary facts are full.

        The fact is private if `call_number` is None. Otherwise it is private if the task has read
        private data, unless the owner chose its kind when approving that host call. Neither an
        error nor the set of ordinary facts depends on the existing private facts.
        """

    def remember_as_ordinary(self, task: TaskRun, fact: str) -> None:
        """Store `fact` as not private, unless a private fact with the same text exists."""

    def forget(self, task: TaskRun, query: str) -> bool:
        """Delete the one fact that matches `query`, and return whether it was an ordinary one.

        Raises ActFailed if several ordinary facts match.
        """


def assistant_of(context: CallContext) -> AssistantPort:
    return require_port(
        own_ports(context.ports).assistant, "this node has no storage for assistants"
    )


def json_response(value: object) -> str:
    """Return an `http-fetch.fetch` result whose body is `value` as JSON."""
    body = json.dumps(value, ensure_ascii=False)
    response = {"status": 200, "headers": {}, "url": ASSISTANT.decode(), "body": body}
    return json.dumps(response, ensure_ascii=False)


@dataclass(frozen=True, slots=True)
class AssistantCall(CallWithoutTarget):
    """Base class of the assistant's host calls, which the guest sends as HTTP requests.

    The only argument is `text`, the request's body.
    """

    is_synchronous = True

    text: str

    @classmethod
    def read(cls, request: object) -> Self:
        text = read_fetch(request).body.decode(errors="replace")
        if len(text.encode()) > TURN_BYTES_MAX:
            raise MalformedInput(f"the body exceeds {TURN_BYTES_MAX} bytes")
        return cls(text)
