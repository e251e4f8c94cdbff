"""Let one task of an agent pass an event to another: `akshi.notify` and `akshi.receive`.

A receive is a loop over two calls, so that a wait which the agent gives up cannot lose an event:

    take-event ── there is one ──▶ deleted in the transaction that stores the call's result
        ▲   │ none
        │   ▼
    await-event ── changes nothing, and may take weeks ──▶ timeout

The first take also resolves the sender's name to a *party*, and the later calls pass that party.
So a name that is given to someone else during the wait does not redirect it.
Spec: docs/spec/events.md.
"""

import json
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Protocol, Self

from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.base import (
    CallContext,
    CallWithoutTarget,
    Effect,
    WaitTerms,
    no_flow,
    require_port,
)
from sandbox.capabilities.conversation import TIMEOUT_MS_MAX
from sandbox.capabilities.http_fetch import read_fetch
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json
from sandbox.rules.labels import Carrier, Flow

if TYPE_CHECKING:
    from sandbox.ports import TaskRun

DATA_BYTES_MAX: Final = 60_000  # more than a task's message can have inline
NAME_CHARS_MAX: Final = 256  # of a key, a sender or a party
_BODY_BYTES_MAX: Final = 64 << 10  # the data, and a key of escaped characters
FOR_EVENT: Final = "an event"


class EventPort(Protocol):
    """Stores events. A party is a node's DID, or names an API client of this node and its token."""

    def party_of(self, task: TaskRun, sender: str | None) -> str:
        """Return the party that `sender` names, or else the one that the task runs for."""

    def add(self, task: TaskRun, key: str, data_json: str) -> None:
        """Store an event with the task's party and label, in the open transaction."""

    def take(self, task: TaskRun, party: str, key: str) -> str | None:
        """Delete the oldest match in the open transaction, and return its data.

        Its label joins the task's stored one. Even without a match, an error now pauses the task.
        """

    def has(self, task: TaskRun, party: str, key: str) -> bool: ...

    def wake_key(self, task: TaskRun, party: str, key: str) -> bytes:
        """Return the key that is woken whenever such an event is stored."""


def _events_of(context: CallContext) -> EventPort:
    return require_port(context.ports.events, "events are unavailable on this node")


def _body_of(request: object) -> Any:
    body = read_fetch(request).body
    if len(body) > _BODY_BYTES_MAX:
        raise MalformedInput(f"an event can have at most {DATA_BYTES_MAX:,} bytes of JSON")
    return guest_json.read(body.decode(errors="replace"), chars_max=_BODY_BYTES_MAX)


def _name(what: str, value: object) -> str:
    if not isinstance(value, str) or not 1 <= len(value) <= NAME_CHARS_MAX:
        raise MalformedInput(f"the {what} must be a string of 1 to {NAME_CHARS_MAX} characters")
    guest_json.write(value)  # refuses a lone surrogate
    return value


@dataclass(frozen=True, slots=True)
class Notify(CallWithoutTarget):
    """Store an event. The body is `{"key": KEY, "data": DATA}`, and the result is always `null`."""

    name = "event.notify"  # the audit log would merge a `task.` call with those of other tasks
    past_tense = "stored an event"
    capability = None
    effect = Effect.LOCAL
    flow = no_flow  # it stays on the node, and the event has the task's label
    is_synchronous = True
    is_kept = True
    json_bytes_max = 2 * _BODY_BYTES_MAX  # the body may be in Base64

    key: str
    data_json: str

    @classmethod
    def read(cls, request: object) -> Self:
        match _body_of(request):
            case {"key": key, "data": data, **others} if not others:
                data_json = guest_json.write(data)
                if len(data_json.encode()) > DATA_BYTES_MAX:
                    why = f"an event can have at most {DATA_BYTES_MAX:,} bytes of JSON"
                    raise MalformedInput(why)
                return cls(_name("key", key), data_json)
        raise MalformedInput("expected an event's key and data")

    @property
    def decoded_texts(self) -> tuple[str, ...]:
        return self.key, self.data_json

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        _events_of(context).add(context.task, self.key, self.data_json)
        return "null"


@dataclass(frozen=True, slots=True)
class TakeEvent(CallWithoutTarget):
    """Take the oldest matching event. The body has `key`, and may have `sender` or `party`.

    Return `{"data": DATA, "call": NUMBER}`, or without a match `{"party": PARTY, "now_ms": TIME}`.
    """

    name = "event.take"
    past_tense = "asked for an event"
    capability = None
    effect = Effect.LOCAL
    is_synchronous = True

    key: str
    sender: str | None = None
    party: str | None = None

    @classmethod
    def read(cls, request: object) -> Self:
        body = _body_of(request)
        forms = ({"key"}, {"key", "sender"}, {"key", "party"})
        if not isinstance(body, dict) or body.keys() not in forms:
            raise MalformedInput("expected an event's key, and perhaps its sender or its party")
        return cls(**{what: _name(what, value) for what, value in body.items()})

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        return Flow(carrier=Carrier.EVENT)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        port = _events_of(context)
        party = self.party
        if party is None:
            # This comes first even if the event is there, or the refusal would depend on timing.
            context.require_may_leave()
            party = port.party_of(context.task, self.sender)
        data_json = port.take(context.task, party, self.key)
        if data_json is None:
            return json.dumps({"party": party, "now_ms": context.wall_ms()})
        return f'{{"data":{data_json},"call":{context.number}}}'


@dataclass(frozen=True, slots=True)
class AwaitEvent(CallWithoutTarget):
    """Return `true` when another take is worthwhile, or `null` at the timeout.

    The body has `key`, `party` and `timeout_ms`, which may be `null`.
    """

    name = "event.await"
    capability = None
    effect = Effect.READ
    flow = no_flow

    key: str
    party: str
    timeout_ms: int | None

    @classmethod
    def read(cls, request: object) -> Self:
        match _body_of(request):
            case {"key": key, "party": party, "timeout_ms": timeout_ms, **others} if not others:
                is_time = type(timeout_ms) is int and 0 <= timeout_ms <= TIMEOUT_MS_MAX
                if is_time or timeout_ms is None:
                    return cls(_name("key", key), _name("party", party), timeout_ms)
        raise MalformedInput(f"expected a key, a party and a timeout_ms from 0 to {TIMEOUT_MS_MAX}")

    @property
    def target(self) -> str:
        """The party without its token. The audit log cannot be erased, and so omits the key."""
        return self.party.partition("#")[0]

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        port = _events_of(context)
        topic = (context.task, self.party, self.key)
        # Like a reply, an event comes from the outside, so `stop` need not pause the task.
        waiting = WaitTerms(
            FOR_EVENT,
            (port.wake_key(*topic),),
            timeout_ms=self.timeout_ms,
            is_open_ended=True,
            is_for_person=True,
        )

        def poll() -> str | None:
            return "true" if port.has(*topic) else None

        async def wait() -> str:
            # A `begin` stores the start of the wait at once, which is what the timeline shows.
            return await context.wait_until(poll, waiting, begin=lambda: None) or "null"

        # A wait that was given up must end, or a loop with `asyncio.wait_for` would use up the
        # task's open calls. Its result is not `null`, which a replay could take for a timeout.
        return await context.unless_given_up(wait) or "true"

    def answered(self, context: CallContext, answer: str) -> None:  # noqa: ARG002 - override
        context.extend_deadline()


FUNCTIONS: Final[dict[bytes, type[CallWithoutTarget]]] = {
    b"http://task.akshi.internal/notify": Notify,
    b"http://task.akshi.internal/take-event": TakeEvent,
    b"http://task.akshi.internal/await-event": AwaitEvent,
}
