"""The host functions that use a journal by its name, as listed in `[agents.journals]`.

A guest posts a JSON object to a URL under ORIGIN. These functions share the rate limit, the risk
levels and the approval rule of the `journal` capability, which itself grants only the agent's own
journal.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar, Final, Self

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities import journal as own
from sandbox.capabilities.base import (
    CURSOR_CHARS_MAX,
    THREAD_MS,
    Allow,
    CallContext,
    Deny,
    Effect,
    HostCall,
    NodeState,
    require_max_length,
)
from sandbox.capabilities.http_fetch import read_fetch
from sandbox.capabilities.labels import journal_store, labels_of
from sandbox.errors import Fault, MalformedInput, MissingRight
from sandbox.formats import guest_json
from sandbox.formats.journal_search import HITS_DEFAULT, FindEntries
from sandbox.rules.labels import Egress, Flow, Label, Reach
from sandbox.rules.names import NAME_PATTERN

if TYPE_CHECKING:
    from sandbox.ports import Ports, TaskRun

ORIGIN: Final = b"http://journal.akshi.internal/"
REQUEST_BYTES_MAX: Final = 400 << 10  # the longest entry, fully escaped and then in base64
PAGE_BYTES_MAX: Final = 450 << 10  # a response escapes the page again, which can double its size


@dataclass(frozen=True, slots=True)
class JournalCall(HostCall):
    """Base class of the calls that name a journal. `action` is their key in `[risk.journal]`."""

    capability: ClassVar[Capability | None] = Capability.JOURNAL
    has_own_grant = True
    json_bytes_max = REQUEST_BYTES_MAX
    action: ClassVar[str] = "read"

    journal: str

    @property
    def target(self) -> str:
        return self.journal

    @property
    def risk_fields(self) -> tuple[str, ...]:
        return (f"journal.{self.action}",)

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:  # noqa: ARG002 - override
        if agent.owns_journal(self.journal):
            return Allow()  # without a target, the task's sender needs only a bare `journal`
        is_write = self.action == "append"
        if self.journal in (agent.journals_writable if is_write else agent.journals_allowed):
            return Allow(self.journal)
        key = "writable" if is_write else "allowed"
        return Deny.lacking(MissingRight(agent.name, "journal", self.journal, "journals", key))

    def scope(self, target: str) -> str:
        return self.scope_of_shown((), target)

    @classmethod
    def scope_of_shown(cls, arguments: Sequence[object], target: str) -> str:  # noqa: ARG003 - override
        return f"{cls.action} {target}".rstrip()


@dataclass(frozen=True, slots=True)
class JournalWrite(JournalCall):
    """Base class of the calls that stage entries. A subclass defines `read` and `stage`."""

    action = "append"
    effect = Effect.LOCAL
    is_synchronous = True

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:
        if self.journal == agent.name:
            return own.AppendEntry("", "").flow(agent, context)
        is_shared = labels_of(context).of_entries(self.journal).outside
        store = journal_store(agent.name, self.journal)
        reach = Reach.SENDS if is_shared else Reach.CHANGES
        return Flow(exit=Egress(reach, store, (self.scope(self.journal),)), writes=store)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        agent = context.agent
        if agent.labels is None and self.journal != agent.name:  # nothing tracks this task
            store = journal_store(agent.name, self.journal)
            labels_of(context).mark(agent.name, store, Label.unknown(store))
        return response(self.stage(context))

    def stage(self, context: CallContext) -> str:
        """Return the body of the response, as JSON."""
        raise NotImplementedError


@dataclass(frozen=True, slots=True)
class AppendTo(JournalWrite):
    """Stage an entry; it is committed with the task's result."""

    name = "journal.append-to"
    past_tense = "wrote into a journal"
    is_kept = True

    entry: own.AppendEntry

    @classmethod
    def read(cls, request: object) -> Self:
        journal, fields = read_body(request, tag="", text="")
        return cls(journal, own.AppendEntry.read(**fields))

    @property
    def shown_arguments(self) -> tuple[str, ...]:
        return (self.journal, *self.decoded_texts)

    @property
    def decoded_texts(self) -> tuple[str, ...]:
        return (self.entry.tag, self.entry.text)

    def stage(self, context: CallContext) -> str:
        return self.entry.stage(context, self.journal)


@dataclass(frozen=True, slots=True)
class JournalRead(JournalCall):
    """Base class of the calls that return entries. A subclass defines `read` and `entries`."""

    name = "journal.read-from"
    past_tense = "read a journal"
    effect = Effect.READ

    @property
    def shown_arguments(self) -> tuple[str, ...]:
        return (self.journal,)

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:
        source = labels_of(context).of_entries(self.journal)
        return Flow(source, reads=journal_store(agent.name, self.journal))

    def problem(self, task: TaskRun, agent: AgentSpec, ports: Ports) -> Fault | None:  # noqa: ARG002 - override
        return own.read_refusal(agent, self.journal, ports)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        context.charge(THREAD_MS)
        return own.checked_result(context, self.journal, response(await self.entries(context)))

    async def entries(self, context: CallContext) -> str:
        """Return the body of the response, as JSON."""
        raise NotImplementedError


@dataclass(frozen=True, slots=True)
class ReadPage(JournalRead):
    """Return the entries after a cursor."""

    page: own.ReadEntries

    @classmethod
    def read(cls, request: object) -> Self:
        journal, fields = read_body(request, after="", limit=100)
        return cls(journal, own.ReadEntries.read(**fields))

    async def entries(self, context: CallContext) -> str:
        return await context.ports.journals.read(
            journal=self.journal,
            task_id=context.task.id,
            after=self.page.after,
            limit=self.page.limit,
            bytes_max=PAGE_BYTES_MAX,
        )


@dataclass(frozen=True, slots=True)
class ReadLatest(JournalRead):
    """Return a page with the last entry of each tag that matches the pattern `tag`."""

    tag: str
    after: str

    @classmethod
    def read(cls, request: object) -> Self:
        journal, fields = read_body(request, tag="*", after="")
        tag = require_max_length("tag", fields["tag"], own.TAG_CHARS_MAX)
        return cls(journal, tag, require_max_length("after", fields["after"], CURSOR_CHARS_MAX))

    async def entries(self, context: CallContext) -> str:
        latest = context.ports.journals.latest
        return await context.waited(
            latest(journal=self.journal, tag=self.tag, after=self.after, bytes_max=PAGE_BYTES_MAX)
        )


@dataclass(frozen=True, slots=True)
class FindIn(JournalRead):
    """Return the entries that best match a query."""

    name = "journal.find-in"
    past_tense = "searched a journal"
    action = "find"

    question: FindEntries

    @classmethod
    def read(cls, request: object) -> Self:
        journal, fields = read_body(request, query="", mode="hybrid", limit=HITS_DEFAULT)
        return cls(journal, own.read_find(fields))

    async def entries(self, context: CallContext) -> str:
        find = context.ports.journals.find
        return await context.waited(find(journal=self.journal, search=self.question))


def read_body(request: object, **defaults: object) -> tuple[str, dict[str, Any]]:
    """Return the journal that a request names, and its other fields. Raises `MalformedInput`."""
    text = read_fetch(request).body.decode(errors="replace")
    fields = guest_json.read(text, chars_max=REQUEST_BYTES_MAX)
    if not isinstance(fields, dict):
        raise MalformedInput("expected an object with journal")
    journal = fields.pop("journal", None)
    if not isinstance(journal, str) or not NAME_PATTERN.fullmatch(journal):
        raise MalformedInput("a journal's name must have 1 to 64 letters, digits, _, . or -")
    return journal, read_fields(fields, **defaults)


def read_fields(given: object, /, **defaults: object) -> dict[str, Any]:
    """Check an object against the keys and types of `defaults`, where None is an optional text."""
    if not isinstance(given, dict):
        raise MalformedInput(f"expected an object with {', '.join(defaults)}")
    for key, value in given.items():
        if key not in defaults:
            raise MalformedInput(f"unknown key {key[:40]!r}")
        kind = str if defaults[key] is None else type(defaults[key])
        if type(value) not in (kind, type(defaults[key])):
            raise MalformedInput(f"{key} must have the type {kind.__name__}")
    return defaults | given


def response(body: str) -> str:
    return json.dumps(
        {"status": 200, "headers": {}, "url": ORIGIN.decode(), "body": body}, ensure_ascii=False
    )


FUNCTIONS: Final[dict[bytes, type[HostCall]]] = {
    ORIGIN + b"append": AppendTo,
    ORIGIN + b"read": ReadPage,
    ORIGIN + b"latest": ReadLatest,
    ORIGIN + b"find": FindIn,
}
