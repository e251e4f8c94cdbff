"""Send tasks to agents, follow them, and ask why something is where it is.

A `task_id` is the whole id, or a prefix of at least 8 hex digits that fits one task.
"""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any, Literal, NotRequired, TypedDict

from akshi_mesh.api.operation import Caller, Operations
from sync.tasks.states import TaskState as TaskState  # noqa: PLC0414 - gateways take it from here

if TYPE_CHECKING:
    from akshi_mesh.features.task.service import TaskService

PATIENT_S = 3_600.0  # for a task that runs once more
_VERBS = {"execute": "run", "other": "use"}  # of steps; each other kind is a verb


class TaskQuestion(TypedDict):
    """The question of an agent that waits for a reply; `message` is the whole A2A Message."""

    id: str
    text: str
    message: dict[str, Any]


class TaskInfo(TypedDict):
    """One task, sent or received. `state` is A2A 1.0's, e.g. ``TASK_STATE_COMPLETED``.

    `delivery` is ours: queued, posted, acknowledged, expired, unknown, refused (sent tasks) or
    accepted (received ones). `why` says what refused, failed or expired it; a peer's own
    words are quoted after its name. `title` is the start of the task's text. `result` is the A2A
    Task once there is one; `text` its text parts joined, for people. `client` is the program that
    sent it with a token, or empty. `question` is there while the state is input-required and the
    agent waits for `reply`. `is_message` says that the agent has answered with a plain A2A Message,
    whose parts are those of the only artifact. `pool` is the pool to which it was sent, such as
    ``@gpu``, or empty; until it has a member, `peer` is the same. `wait_reason` is the code
    of `why` if the agent's node has told it: approval, subtask, start or queue; else it is empty.
    `step_count` is the number of its last step, if it has `steps`.
    """

    id: str
    direction: Literal["sent", "received", "local"]
    peer: str
    pool: str
    agent: str
    title: str
    message_id: str
    context_id: str
    client: str
    delivery: str
    state: str
    final: bool
    why: str
    hint: str
    text: str
    created_ms: int
    updated_ms: int
    expires_ms: int
    result: dict[str, Any] | None
    question: TaskQuestion | None
    is_message: bool
    is_held: NotRequired[bool]  # interrupted, and waiting for `task resume`
    wait_reason: NotRequired[str]
    step_count: NotRequired[int]
    piece: NotRequired[str]  # only from `wait` with `shown`


@dataclass(frozen=True, slots=True)
class AgentStep:
    """A step of a coding agent, in its own words.

    Attributes:
        kind: read, edit, delete, move, search, execute, think, fetch or other; or resume, with
            which the agent's node says that the task goes on after an interruption.
        title: its command, or its files.
        status: unfinished if the task has ended, or was interrupted, while the step ran.
        exit_code: None unless the agent has told it.
        output: the end of its output.
    """

    number: int
    kind: str
    title: str
    status: Literal["running", "completed", "failed", "unfinished"]
    exit_code: int | None
    output: str

    @property
    def verb(self) -> str:
        return _VERBS.get(self.kind, self.kind)

    @property
    def has_failed(self) -> bool:
        return self.status == "failed" or bool(self.exit_code)

    @property
    def outcome(self) -> str:
        """How it has ended, for people; empty if it has simply completed."""
        if self.exit_code is not None and self.has_failed == bool(self.exit_code):
            return f"exit code {self.exit_code}"
        return "" if self.status == "completed" else self.status


@dataclass(frozen=True, slots=True)
class TaskSpan:
    """A task, or one that it led to, by the clock of this node.

    Attributes:
        made_by: the id of the task whose agent has sent this one, or empty.
        node: the name of the node whose agent does it; `self` is this node.
        ended_ms: None if it has not ended.
    """

    id: str
    made_by: str
    node: str
    agent: str
    title: str
    state: str
    began_ms: int
    ended_ms: int | None


@dataclass(frozen=True, slots=True)
class AgentDay:
    """The tasks of one agent that ended today. `failed` are all that it did not complete."""

    agent: str
    completed: int
    failed: int


class TaskReplayed(TypedDict):
    """A task that was run once more; `differs` says where it went another way."""

    id: str
    agent: str
    same: bool
    differs: str
    calls: int
    calls_then: int
    module: str
    module_then: str


class TaskEvent(TypedDict):
    """One step of a watched task; the last one has `final` true and carries the task.

    `text` is the task's progress, or the text of its `question`. An event with a `piece` says
    nothing else: the agent has written that text, behind the `offset` characters of its earlier
    pieces. Pieces are a preview; see `rest_of`.
    """

    id: str
    state: str
    text: str
    final: bool
    at_ms: int
    task: TaskInfo | None
    question: TaskQuestion | None
    piece: str
    offset: int


@dataclass(frozen=True, slots=True)
class TaskStep:
    """An event, and where the stream goes on after it."""

    cursor: str
    event: TaskEvent


@dataclass(frozen=True, slots=True)
class TaskPage:
    """Some tasks of a client; `after` is the cursor of the next page, or empty.

    `total` counts the tasks on all pages, up to 1,000.
    """

    tasks: tuple[TaskInfo, ...]
    after: str
    total: int


class ConversationInfo(TypedDict):
    """A conversation with an agent; `target` is its address, `title` how its text begins.

    If another node of the owner has begun it, `device` is its DID, and `name` the context id there.
    """

    context_id: str
    target: str
    title: str
    updated_ms: int
    device: NotRequired[str]
    name: NotRequired[str]
    expires_ms: NotRequired[int]


@dataclass(frozen=True, slots=True)
class Forgotten:
    """A conversation that is deleted on this node.

    Attributes:
        is_done: the agent's node has deleted it, too; else `why` says what that waits for.
        kept: what stays on both nodes.
    """

    context_id: str
    tasks: int
    is_done: bool
    why: str
    kept: str


class Turn(TypedDict):
    """One message of a conversation; `message` is the A2A Message, `text` its text parts joined.

    `state` and `why` are those of its task, or empty if the node has forgotten that.
    """

    task_id: str
    kind: Literal["task", "question", "reply", "answer"]
    text: str
    message: dict[str, Any]
    at_ms: int
    state: str
    why: str


class Why(TypedDict):
    """The place of a task or an envelope, or the rule that refused it and what would allow it."""

    id: str
    kind: str
    story: list[str]
    hint: str


TaskId = Annotated[str, "Id of the task, or its first 8 digits."]

operations = Operations("task")


@operations.changes(for_clients=True)
async def send(
    tasks: "TaskService",
    caller: Caller,
    target: str,
    text: str = "",
    *,
    parts: list[dict[str, Any]] | None = None,
    context_id: str | None = None,
    message_id: str | None = None,
    expires_s: float | None = None,
    is_lasting: bool = False,
    scope: list[str] | None = None,
    metadata: dict[str, Any] | None = None,
    history: list[dict[str, Any]] | None = None,
    reference_task_ids: list[str] | None = None,
    given_id: str | None = None,
    at_least_once: bool = False,
    wait_s: float = 0.0,
) -> TaskInfo:
    """Store a task and start delivering it; answer once it is final or asks, or after `wait_s`.

    `target` is ``did:key:…/agent``, ``petname/agent``, ``self/agent``, or ``@tag/agent`` for one
    node with that tag and free room. The message has `text` as its one part, or the A2A `parts`.
    The same `message_id` and message is the same task; the same
    one with another message is refused; without one, the node draws one. The task ends after
    `expires_s`, or 24 hours; if `is_lasting`, after 7 days, provided that it is delivered in 24
    hours. On a node with a broker, a task for a peer without a link lives 7 days by default.
    The task may use the capabilities of `scope` at most; without it, all that this node may.

    The tasks of one caller with the same `context_id` are a conversation, which both nodes keep. A
    caller that keeps it itself gives its A2A Messages as `history`, oldest first; the oldest are
    left out if the task would be too long. `metadata` and `reference_task_ids` are those of the
    message. With `given_id`, the agent sees that as the id of the message, and the same
    `message_id` is the same task whatever the message says.

    With `at_least_once`, a pool's task goes to another member if its own is lost. It may run twice.
    """
    return await tasks.send(
        caller,
        target,
        parts or [{"text": text}],
        context_id=context_id,
        message_id=message_id,
        expires_s=expires_s,
        is_lasting=is_lasting,
        scope=scope,
        metadata=metadata,
        history=history or (),
        references=reference_task_ids or (),
        given_id=given_id,
        at_least_once=at_least_once,
        wait_s=wait_s,
    )


@operations.changes(for_clients=True)
async def reply(
    tasks: "TaskService",
    caller: Caller,
    task_id: TaskId,
    text: str = "",
    *,
    parts: list[dict[str, Any]] | None = None,
    message_id: str | None = None,
    question_id: str | None = None,
    metadata: dict[str, Any] | None = None,
    wait_s: float = 0.0,
) -> TaskInfo:
    """Reply to the question of a task; answer once it is final or asks again, or after `wait_s`.

    The reply has `text` as its one part, or the A2A `parts`. It is stored, and delivered once. A
    repeat with the same `message_id` changes nothing. With `question_id`, the reply is refused if
    the task asks another question by now.
    """
    return await tasks.reply(
        caller,
        task_id,
        parts or [{"text": text}],
        message_id=message_id,
        question_id=question_id,
        metadata=metadata,
        wait_s=wait_s,
    )


@operations.reads(for_clients=True)
async def conversations(
    tasks: "TaskService",
    caller: Caller,
    target: str | None = None,
    *,
    before_ms: int | None = None,
    limit: int = 50,
    of_devices: bool = False,
) -> list[ConversationInfo]:
    """List the caller's own conversations, or those with the agent `target`; the latest first.

    The next page begins `before_ms`, when the last conversation of this one was updated. With
    `of_devices`, the owner also gets those that were begun on own devices.
    """
    return await tasks.conversations(
        caller, target, before_ms=before_ms, limit=limit, of_devices=of_devices
    )


@operations.reads()
async def context_of(tasks: "TaskService", device: str, name: str) -> str:
    """Return the context id of the conversation `name` that the owner has begun on `device`.

    With it, the agent's node and its own devices read and continue each other's conversations.
    """
    return tasks.kept.context_of(device, name)


@operations.reads()
async def conversation_of(tasks: "TaskService", task_id: TaskId) -> ConversationInfo | None:
    """Return the conversation of a task that the owner has sent, here or from an own device.

    `updated_ms` is 0 if this node keeps none of its messages. Other tasks have None.
    """
    return tasks.kept.of_task(tasks.task_id(task_id))


@operations.reads(for_clients=True)
async def turns(
    tasks: "TaskService",
    caller: Caller,
    target: str,
    context_id: str,
    *,
    limit: int = 200,
    task_id: str | None = None,
) -> list[Turn]:
    """Return the last messages of one of the caller's own conversations, oldest first.

    With the whole `task_id`, return only those of this task among them.
    """
    return await tasks.turns(caller, target, context_id, limit=limit, task_id=task_id)


@operations.reads()
async def conversation(tasks: "TaskService", target: str, context_id: str) -> ConversationInfo:
    """Return one of the owner's conversations."""
    return tasks.kept.one(target, context_id)


@operations.reads()
async def search(
    tasks: "TaskService", text: str, *, limit: int = 50, of_devices: bool = False
) -> list[ConversationInfo]:
    """List the owner's conversations that have all words of `text`, the latest first.

    With `of_devices`, those that were begun on own devices count, too.
    """
    return await tasks.kept.search(text, limit=limit, of_devices=of_devices)


@operations.changes()
async def rename(
    tasks: "TaskService", target: str, context_id: str, title: str
) -> ConversationInfo:
    """Give one of the owner's conversations another title, on this node."""
    return tasks.kept.rename(target, context_id, title)


@operations.changes(timeout_s=PATIENT_S)
async def forget(tasks: "TaskService", target: str, context_id: str) -> Forgotten:
    """Delete one of the owner's conversations with its texts and files, on both nodes.

    Its open tasks are cancelled. A node that is away deletes its copy when it is back.
    """
    return await tasks.kept.forget(target, context_id)


@operations.reads(for_clients=True)
async def get(tasks: "TaskService", caller: Caller, task_id: TaskId) -> TaskInfo:
    """Return one task."""
    return tasks.get(caller, task_id)


@operations.reads(for_clients=True)
async def steps(
    tasks: "TaskService", caller: Caller, task_id: TaskId, *, after: int = 0, limit: int = 500
) -> list[AgentStep]:
    """Return the last steps of a coding agent's task, oldest first.

    Only those with a number above `after` count.
    """
    return tasks.steps(caller, task_id, after=after, limit=limit)


@operations.reads(for_clients=True)
async def wait(
    tasks: "TaskService",
    caller: Caller,
    task_id: TaskId,
    *,
    wait_s: float,
    shown: int | None = None,
) -> TaskInfo:
    """Return a task once it is final or asks a question, or as it is after `wait_s`.

    With `shown`, return it also once its agent has written more than so many characters. They are
    in `piece`. Without, a question that was reported before is repeated after a second.
    """
    if shown is not None:
        return await tasks.wait_written(caller, task_id, wait_s=wait_s, shown=max(0, shown))
    return await tasks.wait(caller, task_id, wait_s=wait_s)


@operations.reads(for_clients=True)
async def own(
    tasks: "TaskService",
    caller: Caller,
    target: str,
    *,
    context_id: str | None = None,
    state: str = "",
    since_ms: int = 0,
    after: str = "",
    limit: int = 50,
) -> TaskPage:
    """List the tasks that this client has sent to an agent, the last updated first.

    The next page begins `after` the cursor that the last one ends with. A page with long answers
    ends early.
    """
    return await tasks.own(
        caller,
        target,
        context_id=context_id,
        state=state,
        since_ms=since_ms,
        after=after,
        limit=limit,
    )


@operations.reads()
async def list_(
    tasks: "TaskService",
    *,
    state: Annotated[str | None, "An A2A state, or `open` for all that have not ended."] = None,
    agent: str = "",
    text: str = "",
    before_ms: int | None = None,
    is_brief: bool = False,
    limit: int,
) -> list[TaskInfo]:
    """List tasks, the newest first; only those in `state`, if that is given.

    `text` is a part of the title, or the first digits of the id. The next page begins `before_ms`,
    when the last task of this one was created. If `is_brief`, the answers of agents are left out.
    """
    return await tasks.listing.listed(
        state=state, agent=agent, text=text, before_ms=before_ms, is_brief=is_brief, limit=limit
    )


@operations.reads()
async def spans(tasks: "TaskService", task_id: TaskId) -> list[TaskSpan]:
    """Return a task, then those that it led to on this node and on others, oldest first."""
    return tasks.listing.spans(tasks.task_id(task_id))


@operations.reads()
async def today(tasks: "TaskService") -> list[AgentDay]:
    """Count the tasks that the agents of this node have ended today (UTC)."""
    return await tasks.listing.today()


@operations.changes(for_clients=True, urgent=True)
async def cancel(tasks: "TaskService", caller: Caller, task_id: TaskId) -> TaskInfo:
    """Cancel a task.

    Example: akshi-node task cancel 9b1c02de
    """
    return tasks.cancel(caller, task_id)


@operations.changes()
async def resume(tasks: "TaskService", task_id: TaskId) -> TaskInfo:
    """Run a task again that a stop or a crash has interrupted.

    Example: akshi-node task resume 9b1c02de
    """
    return tasks.resume(task_id)


@operations.changes(timeout_s=PATIENT_S)
async def resume_all(tasks: "TaskService", agent: str | None = None) -> list[str]:
    """Run all interrupted tasks again, or those of one agent, and return their ids."""
    return await tasks.resume_all(agent)


@operations.changes(timeout_s=PATIENT_S)
async def replay(tasks: "TaskService", task_id: TaskId) -> TaskReplayed:
    """Repeat a finished task with its recorded answers.

    It compares the two results.

    Example: akshi-node task replay 9b1c02de
    """
    return await tasks.replay(task_id)


@operations.streams(for_clients=True)
async def watch(
    tasks: "TaskService", caller: Caller, task_id: TaskId, *, after: str = "", pieces: bool = False
) -> AsyncIterator[TaskStep]:
    """Return where a task is now, then every step, until the final one.

    With `pieces`, the text that the agent writes meanwhile comes, too, from its beginning or from
    the cursor `after` on. The stream stays open while the task waits for a reply.
    """
    return tasks.watcher.watch(tasks.view(caller, task_id).id, after=after, pieces=pieces)


@operations.reads()
async def why(
    tasks: "TaskService",
    any_id: Annotated[str, "The whole id; of a task, the first 8 digits are enough."],
) -> Why:
    """Explain where a task or an entry is, or why it was refused.

    Example: akshi-node why 9b1c02de
    """
    return await tasks.why(any_id)


def rest_of(answer: str, *, shown: str) -> str:
    r"""Return what to append to the pieces that were `shown`, so that the text ends with `answer`.

    >>> rest_of("It is sunny.", shown="Looking … It is su")
    'nny.'
    >>> rest_of("It rains.", shown="Looking …")
    '\nIt rains.'
    """
    for at in range(max(0, len(shown) - len(answer)), len(shown)):
        is_word = at == 0 or shown[at - 1].isspace()
        if is_word and answer.startswith(shown[at : at + 32]) and answer.startswith(shown[at:]):
            return answer[len(shown) - at :]
    if shown.rstrip().endswith(answer.rstrip()):
        return ""
    return answer if not shown or shown[-1].isspace() else f"\n{answer}"
