"""The `a2a` capability: send tasks to other agents, wait for them, and cancel them.

An agent is addressed as `did:key:…/agent`, `petname/agent`, `self/agent` or `@tag/agent`. Entries
in `[agents.peers] allowed` use the same forms, and may have `*` in the agent part. Node names are
resolved to DIDs before comparing. Pools are compared literally: an entry for `@gpu` does not allow
addressing a member directly, and an entry for a node does not allow its pools.

A task can only wait for its own subtasks. It cannot wait for an agent earlier in its delegation
chain, which would deadlock until the task expires.
"""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, Self, cast

from identity.blobs import SCHEME
from identity.errors import IdentityError
from identity.keys import Did
from identity.trust import TARGET_LENGTH_MAX, Capability, is_tag
from sandbox.agent_spec import AgentSpec
from sandbox.builtin import DOCUMENTS
from sandbox.capabilities import web_question
from sandbox.capabilities.base import (
    Allow,
    CallContext,
    CallWithoutTarget,
    Declaration,
    Deny,
    Effect,
    HostCall,
    NodeState,
    Resolve,
    WaitTerms,
    no_flow,
    require_port,
)
from sandbox.capabilities.conversation import conversations_of
from sandbox.capabilities.labels import labels_of
from sandbox.errors import ActFailed, Fault, FaultCode, MalformedInput, MissingRight, PortRefused
from sandbox.formats import guest_json
from sandbox.formats.a2a import protocol
from sandbox.rules import own_documents
from sandbox.rules.labels import NO_FLOW, Carrier, Egress, Flow, Reach
from sandbox.rules.names import CLIENT, NAME_PATTERN
from sandbox.rules.permissions import Use

if TYPE_CHECKING:
    from sandbox.ports import EndedTask, Ports, TaskRun


SELF = "self"
# A petname may contain anything except the separators of the three forms.
_PETNAME = re.compile(r"[^\s/:*\x00-\x1f\x7f]{1,64}")
_TASK_ID = re.compile(r"[0-9a-f]{64}")
_GLOB = re.compile(r"[A-Za-z0-9_.*-]{1,64}")


def _check_node(node: str, text: str) -> None:
    if node.startswith("did:"):
        try:
            Did.parse(node)
        except IdentityError as malformed:
            raise MalformedInput(str(malformed), what="agent address", text=text) from malformed
    elif node.startswith("@"):
        if not is_tag(node[1:]):
            why = "expected a tag of a-z, 0-9, _ and - after the @"
            raise MalformedInput(why, what="agent address", text=text)
    elif not _PETNAME.fullmatch(node):
        raise MalformedInput(
            "expected did:key:…/agent, name/agent or self/agent", what="agent address", text=text
        )


@dataclass(frozen=True, slots=True)
class _OnNode:
    node: str

    def did(self, *, me: str, resolve: Resolve) -> str | None:
        """Return the node's ID (DID), or None if its name is unknown.

        An `@tag`, which stands for a pool of nodes, is returned unchanged.
        """
        if self.node == SELF:
            return me
        return self.node if self.node.startswith(("did:", "@")) else resolve(self.node)


@dataclass(frozen=True, slots=True)
class AgentAddress(_OnNode):
    """An agent's address in the form `node/agent`, with the node name not yet resolved.

    >>> str(AgentAddress.parse("self/reader"))
    'self/reader'
    """

    agent: str

    def __post_init__(self) -> None:
        _check_node(self.node, str(self))
        if not NAME_PATTERN.fullmatch(self.agent):
            raise MalformedInput("invalid agent name", what="agent address", text=str(self))

    @classmethod
    def parse(cls, text: str) -> Self:
        node, _, agent = text.partition("/")
        return cls(node, agent)

    def __str__(self) -> str:
        return f"{self.node}/{self.agent}"


@dataclass(frozen=True, slots=True)
class AgentPattern(_OnNode):
    """An allowlist entry: a node, and a glob pattern for agent names on that node.

    >>> AgentPattern.parse("self/read*").covers_name("reader")
    True
    """

    agents: str

    def __post_init__(self) -> None:
        _check_node(self.node, str(self))
        if not _GLOB.fullmatch(self.agents):
            raise MalformedInput(
                "expected an agent name, optionally with * wildcards",
                what="agent address",
                text=str(self),
            )

    @classmethod
    def parse(cls, text: str) -> Self:
        node, _, agents = text.partition("/")
        return cls(node, agents)

    def __str__(self) -> str:
        return f"{self.node}/{self.agents}"

    def covers(self, address: str) -> bool:
        """Return whether the pattern matches `address`, which spells the node in the same way."""
        node, _, agent = address.partition("/")
        return node == self.node and self.covers_name(agent)

    def covers_name(self, agent: str) -> bool:
        """Return whether the pattern matches `agent`, in time linear in both lengths."""
        first, *rest = self.agents.split("*")
        if not rest:
            return agent == first
        *middle, last = rest
        end = len(agent) - len(last)
        if not agent.startswith(first) or not agent.endswith(last) or end < len(first):
            return False
        at = len(first)
        for part in middle:
            at = agent.find(part, at, end)
            if at < 0:
                return False
            at += len(part)
        return True


# Most calls reuse a few addresses and patterns, and validating a DID takes 15 µs.
address_of = lru_cache(maxsize=1_024)(AgentAddress.parse)
pattern_of = lru_cache(maxsize=1_024)(AgentPattern.parse)


HOPS_MAX = 4  # agents in a delegation chain, including the sender of the new task
WAIT_MS_MAX = 30 * 24 * 3_600_000  # the longest lifetime of a task


class TaskPort(Protocol):
    """Sends tasks for the agents of this node."""

    def send(
        self,
        *,
        task_id: bytes,
        number: int,
        from_agent: str,
        chain: tuple[str, ...],
        target: str,
        parts_json: str,
        expires_ms: int,
        context_id: str | None = None,
        builtin: str = "",
    ) -> str:
        """Store an outgoing task in the open transaction, and return its ID (64 hex digits).

        Args:
            task_id: The parent task.
            number: The host call's index. Replaying the call returns the same task.
            from_agent: The name of the sending agent.
            chain: The delegation chain, oldest hop first, ending with the sending agent.
            target: `did:key:…/agent`, possibly with this node's DID, or `@tag/agent`.
            parts_json: A validated array of A2A parts, which become one message.
            expires_ms: When the parent expires. The new task must not expire later.
            context_id: The conversation to continue or start, if any.
            builtin: If set, the target's node refuses the task unless it is this built-in agent.
        """

    async def wait(
        self, *, task_id: bytes, ids: Sequence[str], timeout_s: float
    ) -> EndedTask | None:
        """Wait for one of the subtasks `ids` to end, and return it, or None after `timeout_s`.

        The sandbox passes only ids that this task got from `send`.
        """

    def is_at_work(self, id: str) -> bool:
        """Return whether an outgoing task has started running on a connected node."""

    def cancel(self, *, task_id: bytes, id: str) -> None:
        """Cancel an outgoing task of `task_id`, in the open transaction."""

    def progress(self, *, task_id: bytes, text: str) -> None:
        """Report progress to the sender of `task_id`, in the open transaction."""


class PostedQuestion(NamedTuple):
    """A subtask's question, and the text of the post that showed it to the owner."""

    subtask: str
    id: str
    text: str


class DelegationPort(Protocol):
    """Tracks subtasks sent with `continue`. `number` is the index of a host call within its task.

    The node chooses the context ID, so an agent cannot reach a conversation other than its own.
    """

    def send(
        self,
        task: TaskRun,
        number: int,
        *,
        target: str,
        parts_json: str,
        start: Callable[[str | None], str],
        question: PostedQuestion | None,
    ) -> str:
        """Send a message in the task's conversation with `target`, and return the subtask's ID.

        The message is the reply to `question`, if given. Otherwise, `start` is called with the
        context ID to create a subtask. This writes in the open transaction.
        """

    def late_questions(self, task: TaskRun, target: str | None = None) -> dict[bytes, str]:
        """Return the IDs of the open questions of earlier turns' subtasks, by subtask."""

    def question_for(self, task: TaskRun, target: str) -> PostedQuestion | None:
        """Return the late question of `target` that the task's message quotes or follows.

        Raises PortRefused if only other questions are open.
        """

    def conversation_of(self, subtask: str) -> Mapping[str, str] | None:
        """Return the `target` and `context_id` by which the owner reaches a subtask's conversation.

        Return None if the owner cannot reach it.
        """

    def ask_sender(self, task: TaskRun, number: int, subtask: str) -> None:
        """Put a subtask's open question, if any, to the task's sender, in the open transaction."""

    def is_still_asked(self, task: TaskRun, number: int, subtask: str) -> bool:
        """Return whether the subtask still waits for a reply to the question from `ask_sender`."""

    def pass_reply(self, task: TaskRun, number: int, subtask: str, message_json: str) -> None:
        """Give the sender's reply to the subtask, in the open transaction. This is idempotent."""


def delegations_of(context: CallContext) -> DelegationPort:
    """Return the node's delegation service, or raise `ActFailed` if it has none."""
    why = "this node cannot continue a subtask's conversation"
    return require_port(context.ports.delegations, why)


@dataclass(frozen=True, slots=True)
class SendTask(HostCall):
    """Send a task to another agent; return its id."""

    name = "a2a.send"
    past_tense = "gave a task to"
    example = ("bob/reader", [{"text": "What is new?"}])
    capability = Capability.A2A
    effect = Effect.LOCAL
    is_synchronous = True
    is_kept = True

    to: AgentAddress
    parts_json: str
    continues: bool = False  # the subtask continues this conversation's earlier ones with `to`
    is_new_job: bool = False  # it is not the reply to a question of those subtasks
    question: PostedQuestion | None = None
    refusal: Fault | None = None

    @classmethod
    def read(cls, to: str, parts: object) -> Self:
        if _TASK_ID.fullmatch(to):
            return cast(Self, ReplyToTask(to, guest_json.check_parts(parts)))
        if isinstance(parts, dict) and parts.keys() == {"continue"}:
            return cls(address_of(to), guest_json.check_parts(parts["continue"]), continues=True)
        if isinstance(parts, dict) and parts.keys() == {"new_job"}:
            return replace(cls.read(to, {"continue": parts["new_job"]}), is_new_job=True)
        return cls(address_of(to), guest_json.check_parts(parts))

    def completed(self, context: CallContext) -> Self:
        if not self.continues or self.is_new_job or (port := context.ports.delegations) is None:
            return self
        target = f"{self.to.did(me=context.me, resolve=context.resolve)}/{self.to.agent}"
        try:
            return replace(self, question=port.question_for(context.task, target))
        except PortRefused as refusal:
            return replace(self, refusal=refusal.fault)

    def problem(self, task: TaskRun, agent: AgentSpec, ports: Ports) -> Fault | None:  # noqa: ARG002 - override
        return self.refusal

    @property
    def shown_question(self) -> str:
        return self.question.text if self.question else ""

    @property
    def target(self) -> str:
        return str(self.to)

    @property
    def shown_arguments(self) -> tuple[str, ...] | None:
        return (str(self.to), self.parts_json) if self.continues else None

    @classmethod
    def listed_in(cls, first: str) -> str:
        return str(AgentAddress.parse(first)) if len(first) <= TARGET_LENGTH_MAX else ""

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:
        if sum("/" in hop for hop in state.chain) + 1 > HOPS_MAX:
            why = f"the task has reached the delegation limit of {HOPS_MAX} agents"
            return Deny(FaultCode.NOT_ALLOWED, why)
        did = self.to.did(me=state.me, resolve=state.resolve)
        if did is None:
            return Deny(FaultCode.NOT_ALLOWED, f"no trusted peer has the name {self.to.node}")
        for line in agent.peers_allowed:
            try:
                pattern = pattern_of(line)
            except MalformedInput:  # an invalid entry allows nothing
                continue
            if pattern.covers_name(self.to.agent) and (
                pattern.did(me=state.me, resolve=state.resolve) == did
            ):
                return Allow(f"{did}/{self.to.agent}")
        return Deny.lacking(MissingRight(agent.name, Capability.A2A, str(self.to), "peers"))

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        node = self.to.did(me=context.me, resolve=context.resolve) or self.to.node
        labels = labels_of(context)
        name = self.to.agent
        if web_question.is_web_agent(context, node, name):
            return Flow(exit=web_question.egress_of(name, self.parts_json))
        if node == context.me and labels.has_labels(name):
            return NO_FLOW  # the subtask inherits the label, which is enforced there
        named = f"{labels.name_of(node)}/{name}"
        addresses = (f"{node}/{name}", named)
        scopes = tuple(map(self.scope, addresses))
        if labels.is_own_documents_agent(node, name):
            scopes += tuple(map(own_documents.rule_for, addresses))
        return Flow(exit=Egress(Reach.SENDS, f"agent:{named}", scopes))

    def _relies_on_documents_rule(self, context: CallContext) -> bool:
        """Return whether a rule covers this call, but only for the built-in documents agent."""
        labels = context.ports.labels
        agent = labels.spec_of(context.task.agent) if labels else None
        if agent is None or agent.labels is None:
            return False
        rules = set(self.flow(agent, context).exit.scopes).intersection(agent.labels.allow)
        return bool(rules) and all(map(own_documents.is_rule, rules))

    async def perform(self, context: CallContext, target: str) -> str:
        task = context.task
        blobs = context.ports.blobs if SCHEME in self.parts_json else None
        if blobs is not None:
            blobs.check(task.id, self.parts_json)
        send = partial(
            context.ports.tasks.send,
            task_id=task.id,
            number=context.number,
            from_agent=task.agent,
            # Keep the task's origin in the chain. If no agent sent the task, start with the sending
            # node.
            chain=(*(task.chain or (task.sender,)), f"{context.me}/{task.agent}"),
            target=target,
            parts_json=self.parts_json,
            expires_ms=task.expires_ms,
        )
        if self._relies_on_documents_rule(context):
            send = partial(send, builtin=DOCUMENTS)
        node = target.partition("/")[0]
        is_web_agent = web_question.is_web_agent(context, node, self.to.agent)
        if self.continues and not is_web_agent:  # a web agent must not get a context ID
            subtask_id = delegations_of(context).send(
                task,
                context.number,
                target=target,
                parts_json=self.parts_json,
                start=lambda context_id: send(context_id=context_id),
                question=self.question,
            )
        else:
            subtask_id = send()
        if blobs is not None:
            blobs.share(task.id, self.parts_json, task_id=bytes.fromhex(subtask_id))
        if is_web_agent:
            question = web_question.question_in(self.parts_json)  # raising rolls the send back
            web_question.confirm_if_offered(context, question)
            context.pass_label(subtask_id, is_declassified=True)
        elif node == context.me:
            context.pass_label(subtask_id)
        return subtask_id

    def answered(self, context: CallContext, answer: str) -> None:
        did = self.to.did(me=context.me, resolve=context.resolve)
        context.sent[answer] = f"{did or self.to.node}/{self.to.agent}"


@dataclass(frozen=True, slots=True)
class _SubtaskCall(CallWithoutTarget):
    capability = Capability.A2A

    def use(self, target: str, state: NodeState) -> Use:  # noqa: ARG002 - override
        return Use(Capability.A2A, is_any=True)


@dataclass(frozen=True, slots=True)
class ReplyToTask(_SubtaskCall):
    """Reply to a subtask's question. This is `a2a.send` with a task ID as its target.

    The reply is for the question that `a2a.wait` last returned. A user may have answered that one
    meanwhile, so the reply is refused if the subtask now asks another.
    """

    name = SendTask.name
    effect = SendTask.effect

    id: str
    parts_json: str

    @property
    def target(self) -> str:
        return self.id

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:
        if self.id not in context.sent:
            return NO_FLOW  # `perform` refuses it
        return SendTask(address_of(context.sent[self.id]), self.parts_json).flow(agent, context)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        task = context.task
        recipient = _recipient_of_reply(context, self.id)
        blobs = context.ports.blobs if SCHEME in self.parts_json else None
        if blobs is not None:
            blobs.check(task.id, self.parts_json)
        question_id = context.seen_questions.get(self.id)
        conversations_of(context).reply(
            task.id, context.number, to=self.id, parts_json=self.parts_json, question_id=question_id
        )
        if blobs is not None:
            blobs.share(task.id, self.parts_json, task_id=bytes.fromhex(self.id))
        if recipient.node == context.me:
            context.pass_label(self.id)
        return self.id

    def answered(self, context: CallContext, answer: str) -> None:  # noqa: ARG002 - override
        context.seen_questions.pop(self.id, None)


def _recipient_of_reply(context: CallContext, subtask: str) -> AgentAddress:
    """Return the agent that runs `subtask`, or raise ActFailed if the task may not reply to it."""
    if subtask not in context.sent:
        raise ActFailed(FaultCode.INVALID, f"{subtask} was not sent by this task")
    # The agent or its requesters may have lost the permission since the subtask was sent.
    send = SendTask(address_of(context.sent[subtask]), "")
    state = NodeState(context.me, context.resolve)
    verdict = send.decide(context.agent, state)
    if isinstance(verdict, Deny) or not context.may_use(send.use(verdict.target, state)):
        raise ActFailed(FaultCode.NOT_ALLOWED, f"sending to {send.to} is no longer allowed")
    return send.to


@dataclass(frozen=True, slots=True)
class RelayQuestion(_SubtaskCall):
    """Have the task's sender answer a subtask's question. This is `a2a.wait` with `{"relay": id}`.

    Return the reply, or `null` if the subtask stops waiting for one. The agent can change neither
    the question nor the reply, so nothing that it has read can leave, and no approval is needed.
    """

    name = "a2a.wait"
    effect = Effect.READ  # the question is sent once, by `begin`, and the reply is idempotent

    id: str

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        return Flow(carrier=Carrier.REPLY)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        task = context.task
        number = context.number
        _recipient_of_reply(context, self.id)
        if task.chain and not task.chain[-1].partition("/")[2].startswith(CLIENT):
            why = "only a user's reply can be relayed, but an agent sent this task"
            raise ActFailed(FaultCode.NOT_ALLOWED, why)
        talk = conversations_of(context)
        port = delegations_of(context)
        talk.end_line(task, number)

        def poll() -> str | None:
            reply = talk.reply_to(task.id, number)
            return reply or (None if port.is_still_asked(task, number, self.id) else "null")

        keys = (talk.reply_key(task.id), bytes.fromhex(self.id))
        waiting = WaitTerms("a reply", keys, is_open_ended=True, is_for_person=True)
        begin = partial(port.ask_sender, task, number, self.id)
        reply = await context.wait_until(poll, waiting, begin=begin) or "null"
        if reply == "null":
            talk.withdraw(task.id, number)
            return reply
        recipient = _recipient_of_reply(context, self.id)  # the wait may have taken days
        # The reply travels with this task's label, which must first include its attachments.
        if isinstance(fault := context.labelled(reply), Fault):
            raise ActFailed(fault.code, fault.why)
        with context.ports.memory.transaction():
            port.pass_reply(task, number, self.id, reply)
            if recipient.node == context.me:
                context.pass_label(self.id)
        return reply

    def answered(self, context: CallContext, answer: str) -> None:  # noqa: ARG002 - override
        context.seen_questions.pop(self.id, None)
        conversations_of(context).end_line(context.task, context.number)
        context.extend_deadline()


@dataclass(frozen=True, slots=True)
class WaitForTasks(_SubtaskCall):
    """Return the A2A Task that first ended or asks, or `null` after the timeout.

    With `{"at_work": ids}`, return immediately: `true` if any of the tasks is running, else `null`.
    With `{"all": ids}`, return `true` once each has ended or asks, or `null` after the timeout.
    """

    name = "a2a.wait"
    past_tense = "waited for answers"
    example = (["0" * 64], 30_000)
    effect = Effect.READ

    ids: tuple[str, ...]
    timeout_ms: int
    only_looks: bool = False
    needs_all: bool = False

    @classmethod
    def read(cls, ids: object, timeout_ms: int) -> Self:
        if isinstance(ids, dict) and ids.keys() == {"at_work"}:
            return cls(guest_json.check_ids(ids["at_work"]), 0, only_looks=True)
        if isinstance(ids, dict) and ids.keys() == {"all"}:
            return cls(
                guest_json.check_ids(ids["all"]), min(timeout_ms, WAIT_MS_MAX), needs_all=True
            )
        if isinstance(ids, dict) and ids.keys() == {"relay"}:
            return cast(Self, RelayQuestion(guest_json.check_ids([ids["relay"]])[0]))
        return cls(guest_json.check_ids(ids), min(timeout_ms, WAIT_MS_MAX))

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        return Flow(carrier=Carrier.SUBTASK)

    async def perform(self, context: CallContext, target: str) -> str:
        if self.needs_all:  # the timeout counts from the call's start, so these waits share it
            for id in self.ids:
                if await WaitForTasks((id,), self.timeout_ms).perform(context, target) == "null":
                    return "null"
            return "true"
        # The wait is limited by the guest's timeout and the expiry of its task.
        with context.parkable(self.waiting):
            return await context.wait_with_clock_paused(context.waited(self.first_ended(context)))

    def answered(self, context: CallContext, answer: str) -> None:
        match json.loads(answer):
            case {"id": subtask, "status": {"state": protocol.INPUT_REQUIRED, "message": question}}:
                context.seen_questions[subtask] = question["messageId"]

    @property
    def waiting(self) -> WaitTerms:
        """What this call waits for: the end of any of its subtasks, or the timeout."""
        return WaitTerms(
            "a task that it sent", tuple(map(bytes.fromhex, self.ids)), self.timeout_ms
        )

    async def first_ended(self, context: CallContext) -> str:
        """Wait for one of the subtasks to finish, and return it as A2A Task JSON.

        Return "null" on timeout. The caller is responsible for pausing the guest's time limit.
        """
        task = context.task
        chain = {*task.chain, f"{context.me}/{task.agent}"}
        for id in self.ids:
            if id not in context.sent:
                raise ActFailed(FaultCode.INVALID, f"{id} was not sent by this task")
            if context.sent[id] in chain:
                why = f"waiting would deadlock: {context.sent[id]} waits for this task"
                raise ActFailed(FaultCode.NOT_ALLOWED, why)
        if self.only_looks:
            return "true" if any(map(context.ports.tasks.is_at_work, self.ids)) else "null"
        if not self.ids:
            return "null"
        timeout_s = context.remaining_s(self.timeout_ms)
        ended = await context.ports.tasks.wait(task_id=task.id, ids=self.ids, timeout_s=timeout_s)
        if ended is not None and SCHEME in ended.task_json and context.ports.blobs is not None:
            context.ports.blobs.share(bytes.fromhex(ended.id), ended.task_json, task_id=task.id)
        return "null" if ended is None else ended.task_json


@dataclass(frozen=True, slots=True)
class CancelTask(_SubtaskCall):
    """Cancel a task. Its result, if any, is returned by `a2a.wait`."""

    name = "a2a.cancel"
    past_tense = "cancelled a task"
    example = ("0" * 64,)
    effect = Effect.LOCAL
    flow = no_flow
    is_synchronous = True

    id: str

    @classmethod
    def read(cls, id: str) -> Self:
        return cls(guest_json.check_id(id))

    @property
    def target(self) -> str:
        return self.id

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        if self.id not in context.sent:
            raise ActFailed(FaultCode.INVALID, f"{self.id} was not sent by this task")
        context.ports.tasks.cancel(task_id=context.task.id, id=self.id)
        return ""


def covers(agent: AgentSpec) -> Sequence[str]:
    """List the agents that `agent` may send tasks to, for display."""
    return agent.peers_allowed or ("none: [agents.peers] allowed is empty",)


DECLARATION: Final = Declaration(
    title="Agents",
    purpose="give a task to an agent",
    functions=(SendTask, WaitForTasks, CancelTask),
    risks={"send": "medium", "wait": "low", "cancel": "low"},
    covers=covers,
    section="peers",
)
