"""Send tasks to agents, follow their progress, and find out why they are waiting.

A `task_id` is the full id, or a unique prefix of at least 8 hex digits.
"""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal, NotRequired, TypedDict

from akshi_mesh.api.operation import Caller, Operations
from akshi_mesh.api.options import Option
from identity.blobs import kind_of
from sync.tasks.states import TaskState as TaskState  # noqa: PLC0414 - gateways take it from here

if TYPE_CHECKING:
    from akshi_mesh.features.task.service import TaskService

PATIENT_S = 3_600.0  # the timeout for long operations such as a replay
BULK_MAX = 2_000  # tasks per bulk call; looking them all up takes a few milliseconds
_VERBS = {"execute": "run", "other": "use"}  # the other step kinds are already verbs

Outcome = Literal["completed", "rejected", "failed", "unknown"]

TITLE_CHARS = 120  # a longer text is cut to this length for its task's title


class TaskQuestion(TypedDict):
    """A question from an agent that is waiting for a reply. `message` is the full A2A Message."""

    id: str
    text: str
    message: dict[str, Any]


class TaskInfo(TypedDict):
    """A sent or received task.

    Attributes:
        state: the A2A 1.0 state, such as ``TASK_STATE_COMPLETED``.
        delivery: queued, posted, acknowledged, expired, unknown or refused for a sent task;
            accepted for a received one.
        why: why the task is waiting, or why it was refused, failed or expired. Text from a peer
            is quoted after the peer's name.
        title: the start of the task's text.
        result: the A2A Task, once it is available.
        text: the result's text parts, joined for display.
        client: the API client that sent the task, or empty.
        question: set while the state is input-required and the agent waits for `reply`.
        is_message: whether the agent responded with a plain A2A Message. Its parts then form the
            only artifact.
        pool: the target pool, such as ``@gpu``, or empty. `peer` has the same value until a
            member is assigned.
        wait_reason: the code for `why` that the agent's node reported (approval, subtask, start
            or queue), or empty.
        refused_sender: set if the task ended because its sender may not use the agent. It names
            the sender as `trust add` does: a DID, or ``FLEET --tag TAG``.
        step_count: the number of the last step, if the task has `steps`.
        never_ran: set if a sent task has ended, and is known not to have reached its agent.
        outcome: set once the task has ended. With ``rejected``, the agent or a person whom it
            asked said no. With ``unknown``, an action may or may not have happened.
        stage: the first 200 characters of the agent's last progress text, if it has sent one.
        error: the error that has paused the task. Only the owner of its agent's node gets it.
        is_stopping: set if an unfinished task was told to stop.
        is_cleaning_up: set while a cancelled or expired task cleans up, on its agent's node.
        input: the text and the data that the task was sent, if this node still stores them.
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
    is_held: NotRequired[bool]  # paused, and waiting for `task resume`
    wait_reason: str
    refused_sender: NotRequired[str]
    step_count: NotRequired[int]
    never_ran: NotRequired[bool]
    outcome: NotRequired[Literal["completed", "rejected", "failed", "unknown"]]
    stage: NotRequired[str]
    error: NotRequired[str]  # only from `get`
    is_stopping: NotRequired[bool]
    is_cleaning_up: NotRequired[bool]
    input: NotRequired[str]  # only from `get` with `with_input`
    cursor: NotRequired[str]  # only from `list_`
    piece: NotRequired[str]  # only from `wait` with `shown`


@dataclass(frozen=True, slots=True)
class Confirmation:
    """The node's own report of a change that a task made, or of a fallback model.

    `text` and `quote` are single lines, and are already escaped for display.

    Attributes:
        number: grows with each confirmation of the task.
        text: the node's sentence.
        quote: the agent's words, shortened, or empty.
        condition: identifies a lasting condition, such as one outage of a model, or is empty. Each
            affected task reports it, so show only the first report.
        lines: the whole change, escaped, if it may have been made without approval. A display must
            then show all of these lines, unshortened, in place of `quote`.
        can_undo: the chat command undo, with the task's ID, reverts this change and all others of
            the task.
        is_approved: a user has seen the change in an approval request, so a chat need not quote it.
    """

    number: int
    text: str
    quote: str = ""
    condition: str = ""
    lines: tuple[str, ...] = ()
    can_undo: bool = False
    is_approved: bool = False


@dataclass(frozen=True, slots=True)
class ConfirmedChange:
    """A `Confirmation` of a change, with its task.

    `at_ms` is the task's end, or else its start. `quote` is empty if the change concerns a fact.
    """

    task_id: str
    agent: str
    at_ms: int
    text: str
    quote: str


@dataclass(frozen=True, slots=True)
class AgentStep:
    """A tool call by a coding agent or an assistant, as the agent reported it.

    Attributes:
        kind: read, edit, delete, move, search, execute, think, fetch or other. The agent's node
            adds a step of kind resume when the task continues after an interruption. An
            assistant's steps have the kinds tool and notice.
        title: the command, the affected files, or what an assistant did or has to report.
        status: unfinished if the task ended or was interrupted while the step was running.
        exit_code: None unless the agent reported one.
        output: the last part of the output.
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
        """The step's outcome for display, such as "exit code 1" or "failed".

        It is empty if the step completed without an exit code.
        """
        if self.exit_code is not None and self.has_failed == bool(self.exit_code):
            return f"exit code {self.exit_code}"
        return "" if self.status == "completed" else self.status


@dataclass(frozen=True, slots=True)
class TaskSpan:
    """The timing of a task or subtask, measured by this node's clock.

    Attributes:
        made_by: the id of the parent task, or empty.
        node: the name of the node that runs the task; `self` is this node.
        ended_ms: None if the task has not ended.
    """

    id: str
    made_by: str
    node: str
    agent: str
    title: str
    state: str
    began_ms: int
    ended_ms: int | None


class TimelineEntry(TypedDict):
    """Something that a task did on this node. Its agent chose `name` and `detail`.

    Attributes:
        at_ms: when it began.
        kind: an `approval` is a request to allow a call. A `gap` ends a timeline that is too long.
        name: the step's function, the request's summary, the host function, the subtask's agent,
            or the sender of an awaited event.
        status: running, done or failed. A step may also be unfinished, a call refused or unknown,
            and a subtask awaited, rejected, cancelled or unknown. A decision or an approval is
            waiting, approved, denied, expired or withdrawn. An event is sent or awaited, or the
            wait for it has ended.
        detail: who answered the request, the call's target, or the subtask's title.
        id: the ID of the request or the subtask.
        node: the name of the subtask's node; `self` is this node.
    """

    at_ms: int
    kind: Literal["step", "decision", "approval", "call", "subtask", "event", "gap"]
    name: str
    status: str
    detail: str
    id: NotRequired[str]
    node: NotRequired[str]


@dataclass(frozen=True, slots=True)
class AgentDay:
    """Counts of an agent's tasks that ended today. `failed` includes every unsuccessful outcome."""

    agent: str
    completed: int
    failed: int


class TaskReplayed(TypedDict):
    """The result of replaying a finished task and comparing it with the original run.

    Attributes:
        differs: where the replay diverged; empty if it matched.
        calls: the number of host calls in the replay.
        calls_then: the number of host calls in the original run.
        module: the content ID of the agent's current code.
        module_then: the content ID of the code that originally ran.
    """

    id: str
    agent: str
    same: bool
    differs: str
    calls: int
    calls_then: int
    module: str
    module_then: str


class TaskEvent(TypedDict):
    """An update on a watched task. The last event has `final` set and includes the task.

    Attributes:
        text: the progress message, or the text of the agent's `question`.
        piece: a chunk of the agent's streamed text, or empty. Streamed text is only a preview,
            and may differ from the result.
        offset: the position of `piece` in the streamed text, in characters.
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
    """A task event, with the cursor from which to resume the stream after it."""

    cursor: str
    event: TaskEvent


@dataclass(frozen=True, slots=True)
class TaskPage:
    """A page of an API client's tasks. `after` is the cursor for the next page, or empty.

    `total` counts the tasks on all pages, up to 1,000.
    """

    tasks: tuple[TaskInfo, ...]
    after: str
    total: int


class ConversationInfo(TypedDict):
    """A conversation with the agent at `target`.

    Attributes:
        title: by default, the start of the first message.
        device: the DID of the owner's other node that started the conversation; absent if this
            node started it.
        name: the conversation's context ID on `device`.
        expires_ms: when this node deletes the conversation, unless a new message arrives; absent
            if there is no age limit.
        unread: how many posts the owner has not read; absent if there are none.
        is_delegated: an agent started the conversation for the owner; absent otherwise.
    """

    context_id: str
    target: str
    title: str
    updated_ms: int
    device: NotRequired[str]
    name: NotRequired[str]
    expires_ms: NotRequired[int]
    unread: NotRequired[int]
    is_delegated: NotRequired[bool]
    cursor: NotRequired[str]  # only from `conversations`


class UnreadPost(TypedDict):
    """An unread post: a message that answers no question, such as a reminder.

    `number` orders the posts on this node. `id` is the `task_id` of the post's `Turn`.
    """

    number: int
    id: str
    target: str
    context_id: str
    text: str
    at_ms: int
    is_read: bool  # only true for the posts that `read_after` adds
    reason: NotRequired[str]  # as in `Turn`


@dataclass(frozen=True, slots=True)
class Forgotten:
    """The result of deleting a conversation or a task on this node.

    Attributes:
        is_done: whether the other node has also deleted it. If not, `why` gives the reason.
        kept: describes the records that remain on both nodes.
    """

    context_id: str
    tasks: int
    is_done: bool
    why: str
    kept: str


class Turn(TypedDict):
    """One message in a conversation. `message` is the A2A Message, and `text` its joined text.

    `state` and `why` describe the message's task, and are empty if that task has been purged.
    A post answers no question, and has no task. Only a post has a `reason`: reminder, scheduled,
    result, failure or changes. A reminder and changes are plain text rather than Markdown.
    """

    task_id: str
    kind: Literal["task", "question", "reply", "answer", "post"]
    text: str
    message: dict[str, Any]
    at_ms: int
    state: str
    why: str
    reason: NotRequired[str]


class Why(TypedDict):
    """An explanation of the status of a task, envelope or journal entry, with a suggested fix."""

    id: str
    kind: str
    story: list[str]
    hint: str


@dataclass(frozen=True, slots=True)
class BulkMessage:
    """A message for `send_many`. If it may have been sent before, `since` is an earlier `mark`."""

    message_id: str
    parts: list[dict[str, Any]]
    since: str = ""


class Submission(TypedDict):
    """What became of a message. Only a stored one has an `id`. After "full", try again later."""

    status: Literal["stored", "unknown", "full", "refused"]
    id: str
    why: str
    hint: str


class SentTasks(TypedDict):
    """The result of `send_many`. `target` names its node by DID, or its pool."""

    tasks: list[Submission]
    mark: str
    node: str
    client: str
    target: str


class CollectedTask(TypedDict):
    """A finished task. "failed" was reported by the agent's node, and "unsent" never ran."""

    task: TaskInfo
    outcome: Literal["completed", "failed", "unsent", "unknown"]
    code: str


class CollectedTasks(TypedDict):
    """The result of `wait_many`. `missing` has the IDs that the node does not know."""

    ended: list[CollectedTask]
    missing: list[str]
    for_person: int
    why: str
    hint: str
    notices: NotRequired[list[dict[str, str]]]


class UnexpiredTasks(TypedDict):
    """How many finished tasks `peer` counts against this node's limit until `until_ms`."""

    peer: str
    until_ms: int
    count: int


class Recipients(TypedDict):
    """The target for each node with a tag, by the node's name. `notes` say why some are missing."""

    targets: dict[str, str]
    notes: list[str]


TaskId = Annotated[str, "Id of the task, or its first 8 digits."]

operations = Operations("task")


@operations.changes(for_clients=True)
async def send(
    tasks: TaskService,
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
    interrupt: bool = False,
    is_attended: bool = False,
    wait_s: float = 0.0,
) -> TaskInfo:
    """Store a task and start delivering it.

    Returns when the task ends or asks a question, or after `wait_s`.

    `target` is ``did:key:…/agent``, ``petname/agent``, ``self/agent``, or ``@tag/agent`` for any
    node with that tag and spare capacity. The message consists of the A2A `parts` and then `text`,
    which is left out if there is already a text part.

    `message_id` makes the call idempotent: repeating a message returns the same task, and reusing
    the id for a different message is an error. Once that task is deleted, a repeat is refused for
    a year, up to a million ids for each caller. By default the id is random.

    The task expires after `expires_s`. Without it, the task must begin within 24 hours, and may
    then wait until day 30, unless it is for a pool. With `is_lasting`, it has 7 days to begin,
    provided that it is delivered within 24 hours. On a node with a broker, it also has 7 days if
    the peer is not connected. `scope` limits the capabilities that the task may use; by default it
    gets all that this node is allowed.

    A caller's tasks with the same `context_id` form a conversation, which both nodes store. A
    caller that stores its own history passes the A2A Messages as `history`, oldest first; the
    oldest are dropped if the task would be too large. `metadata` and `reference_task_ids` are set
    on the message. With `given_id`, the agent sees that value as the message id, and a repeated
    `message_id` returns the same task regardless of the message.

    With `at_least_once`, a pool task is reassigned if its member is lost, so it may run twice.

    With `interrupt`, the conversation's unfinished tasks are cancelled, and their messages are
    repeated before this one, so that the agent knows what is being corrected.

    `is_attended` is for the owner's chats. It promises that the owner is looking, and will be shown
    the task's `confirmations`. An API client may not set it.
    """
    return await tasks.send(
        caller,
        target,
        _message_parts(text, parts),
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
        interrupt=interrupt,
        is_attended=is_attended,
        wait_s=wait_s,
    )


@operations.changes(for_clients=True, timeout_s=60.0)
async def send_many(
    tasks: TaskService,
    caller: Caller,
    target: str,
    messages: list[BulkMessage],
    *,
    expires_s: float | None = None,
    at_least_once: bool = False,
    only_known: bool = False,
    prefetch: bool = False,
) -> SentTasks:
    """Store up to 2,000 tasks for one target, as `send` does, and report on each in order.

    A restore loses message IDs. To repeat a message safely, set its `since` to a `mark` that
    you received before you first sent it. The node then returns the task with that message ID. If
    it has none, it stores the task, or answers "unknown" if it may have lost the first one.
    With `only_known`, it stores nothing.

    With `prefetch`, a pool member whose recent tasks were short takes several of these at a time.
    """
    template = await tasks.addressed(caller, target, scope=None, expires_s=expires_s)
    template = template._replace(at_least_once=at_least_once, is_bulk=True)
    return await tasks.bulk.send(template, messages, only_known=only_known, prefetch=prefetch)


@operations.reads(for_clients=True)
async def wait_many(
    tasks: TaskService,
    caller: Caller,
    task_ids: list[str],
    *,
    wait_s: float = 0.0,
    count: int = 1,
    gather_s: float = 0.0,
    explain: bool = False,
) -> CollectedTasks:
    """Return those of up to 2,000 sent tasks that have ended, or about 512 KB of their results.

    Wait up to `wait_s` until `count` have ended. Return with fewer if `gather_s` has passed since
    the first ended, and none of the others is still waiting for a pool member.

    With `explain`, also count the open tasks that wait for a person, and say why one task waits.
    `notices` then suggests `prefetch` if the members of their pool would use it.
    """
    return await tasks.bulk.collect(
        task_ids, caller.client, wait_s=wait_s, count=count, gather_s=gather_s, explain=explain
    )


@operations.reads(for_clients=True, timeout_s=60.0)
async def unexpired(tasks: TaskService, caller: Caller, target: str) -> list[UnexpiredTasks]:
    """Count the finished tasks that the node or pool of `target` still remembers."""
    from akshi_mesh.features.task.unexpired import count_unexpired

    like = await tasks.addressed(caller, target, scope=None, expires_s=None)
    return await count_unexpired(tasks.database, like, tasks.clock().wall_ms)


@operations.reads(for_clients=True)
async def recipients(tasks: TaskService, caller: Caller, target: str) -> Recipients:
    """List the nodes of ``@tag/agent`` to which the caller may send, including offline ones."""
    from akshi_mesh.features.task.recipients import find_recipients

    me = tasks.did.public_key
    return await find_recipients(tasks.trust, tasks.providers.fleet, caller, target, me=me)


@operations.changes(for_clients=True)
async def reply(
    tasks: TaskService,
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
    """Reply to a task's question. Returns when the task ends or asks again, or after `wait_s`.

    The reply has `parts` and `text`, as in `send`. It is stored and delivered once; repeating
    it with the same `message_id` has no effect. With `question_id`, the reply is rejected if the
    task has moved on to another question.
    """
    return await tasks.reply(
        caller,
        task_id,
        _message_parts(text, parts),
        message_id=message_id,
        question_id=question_id,
        metadata=metadata,
        wait_s=wait_s,
    )


@operations.reads(for_clients=True)
async def conversations(
    tasks: TaskService,
    caller: Caller,
    target: str | None = None,
    *,
    before_ms: int | None = None,
    before: str = "",
    limit: int = 50,
    of_devices: bool = False,
) -> list[ConversationInfo]:
    """List the caller's conversations, newest first, optionally only with the agent `target`.

    For the next page, pass the last conversation's `cursor` as `before`. With `of_devices`,
    the owner also gets conversations that were started on own devices.
    """
    return await tasks.conversations(
        caller, target, before_ms=before_ms, before=before, limit=limit, of_devices=of_devices
    )


@operations.reads()
async def context_of(tasks: TaskService, device: str, name: str) -> str:
    """Return the context id for the conversation `name` that the owner started on `device`.

    The agent's node and its own devices use this id to read and continue each other's
    conversations.
    """
    return tasks.kept.context_of(device, name)


@operations.reads()
async def conversation_of(tasks: TaskService, task_id: TaskId) -> ConversationInfo | None:
    """Return the conversation of a task that the owner sent from this node or an own device.

    Returns None for other tasks. `updated_ms` is 0 if this node stores none of the messages.
    """
    return tasks.kept.of_task(tasks.task_id(task_id))


@operations.reads(for_clients=True)
async def turns(
    tasks: TaskService,
    caller: Caller,
    target: str,
    context_id: str,
    *,
    limit: int = 200,
    task_id: str | None = None,
) -> list[Turn]:
    """Return the most recent messages in one of the caller's conversations, oldest first.

    `task_id`, which must be a full id, filters these messages by task.
    """
    return await tasks.turns(caller, target, context_id, limit=limit, task_id=task_id)


@operations.reads()
async def conversation(tasks: TaskService, target: str, context_id: str) -> ConversationInfo:
    """Return one of the owner's conversations."""
    return tasks.kept.get(target, context_id)


@operations.reads()
async def unread(
    tasks: TaskService, *, after: int = 0, wait_s: float = 0.0, read_after: int | None = None
) -> list[UnreadPost]:
    """List up to 50 unread posts whose number is above `after`, oldest first.

    If there is none, wait for one, for `wait_s` seconds but at most 20. Posts whose number is
    above `read_after` are listed even if they have been read, for example in a messenger.
    """
    return await tasks.kept.unread(after=after, wait_s=wait_s, read_after=read_after)


@operations.reads()
async def last_post(tasks: TaskService) -> int:
    """Return the number of the latest post, or 0."""
    return tasks.kept.posts.last_number()


@operations.changes()
async def mark_read(
    tasks: TaskService, target: str, context_id: str, *, post_id: str | None = None
) -> None:
    """Mark a conversation's posts, or only `post_id`, as read on all of the owner's devices."""
    tasks.kept.mark_read(target, context_id, post_id)


@operations.reads()
async def search(
    tasks: TaskService, text: str, *, limit: int = 50, of_devices: bool = False
) -> list[ConversationInfo]:
    """List the owner's conversations that contain every word of `text`, newest first.

    With `of_devices`, include conversations that were started on own devices.
    """
    return await tasks.kept.search(text, limit=limit, of_devices=of_devices)


@operations.changes()
async def rename(tasks: TaskService, target: str, context_id: str, title: str) -> ConversationInfo:
    """Change the title of one of the owner's conversations, on this node only."""
    return tasks.kept.rename(target, context_id, title)


@operations.changes(timeout_s=PATIENT_S, erases=True)
async def forget(tasks: TaskService, target: str, context_id: str) -> Forgotten:
    """Delete one of the owner's conversations, with its messages and files, on both nodes.

    Unfinished tasks are cancelled. An offline node deletes its copy when it reconnects.
    """
    return await tasks.kept.forget(target, context_id)


@operations.changes(timeout_s=PATIENT_S, erases=True)
async def erase(tasks: TaskService, task_id: TaskId, *, context_id: str | None = None) -> Forgotten:
    """Erase a finished task's messages and files, on both nodes if this node sent it.

    A task of a conversation is refused unless `context_id` names that, which deletes all of it.
    """
    return await tasks.remover.remove(task_id, context_id)


@operations.reads(for_clients=True)
async def get(
    tasks: TaskService, caller: Caller, task_id: TaskId, *, with_input: bool = False
) -> TaskInfo:
    """Return one task."""
    info = tasks.get(caller, task_id)
    if with_input and (text := tasks.input_of(bytes.fromhex(info["id"]))):
        info["input"] = text
    return info


@operations.reads(for_clients=True)
async def steps(
    tasks: TaskService, caller: Caller, task_id: TaskId, *, after: int = 0, limit: int = 500
) -> list[AgentStep]:
    """Return the most recent steps of a coding agent's task, oldest first.

    Only steps with a number greater than `after` are included.
    """
    return tasks.steps(caller, task_id, after=after, limit=limit)


@operations.reads()
async def will_tell_owner(tasks: TaskService, *, agent: str | None = None) -> bool:
    """Return whether a notification or a messenger tells the owner of a post from `agent`.

    Without an agent, answer for this node's own notices, such as that of a failed task.
    """
    return tasks.providers.owner_reach.will_tell(agent, None)


@operations.reads()
async def confirmations(tasks: TaskService, caller: Caller, task_id: TaskId) -> list[Confirmation]:
    """Return what the node confirms about one of the owner's tasks, oldest first."""
    view = tasks.view(caller, task_id)
    await tasks.flushed()
    return tasks.confirmations.of(view.id, view.peer)


@operations.reads()
async def recent_changes(
    tasks: TaskService, *, limit: Annotated[int, Option(min=1, max=20)] = 5
) -> list[ConfirmedChange]:
    """Return the latest confirmations about reminders, facts and notes, newest first."""
    await tasks.flushed()
    return tasks.confirmations.recent(limit)


@operations.reads(for_clients=True)
async def wait(
    tasks: TaskService,
    caller: Caller,
    task_id: TaskId,
    *,
    wait_s: float,
    shown: int | None = None,
) -> TaskInfo:
    """Wait until a task ends or asks a question, for at most `wait_s`, and return the task.

    With `shown`, also return once the agent has streamed more than that many characters; the new
    text is in `piece`. Without `shown`, an already reported question is returned again only after
    one second.
    """
    if shown is not None:
        return await tasks.wait_written(caller, task_id, wait_s=wait_s, shown=max(0, shown))
    return await tasks.wait(caller, task_id, wait_s=wait_s)


@operations.reads(for_clients=True)
async def own(
    tasks: TaskService,
    caller: Caller,
    target: str,
    *,
    context_id: str | None = None,
    state: str = "",
    since_ms: int = 0,
    after: str = "",
    limit: int = 50,
) -> TaskPage:
    """List the tasks that this API client sent to an agent, most recently updated first.

    For the next page, pass the returned cursor as `after`. A page with large results may have fewer
    than `limit` tasks. As in A2A, a task that its agent rejected matches ``TASK_STATE_REJECTED``.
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
    tasks: TaskService,
    *,
    state: Annotated[str | None, "An A2A state, or `open` for all unfinished tasks."] = None,
    agent: str = "",
    text: str = "",
    before_ms: int | None = None,
    before: str = "",
    is_brief: bool = False,
    outcome: Outcome | None = None,
    is_paused: bool = False,
    waiting_over_s: float | None = None,
    limit: int,
) -> list[TaskInfo]:
    """List tasks, newest first, optionally filtered by `state`.

    `text` matches part of the title or a prefix of the id. For the next page, pass the last task's
    `cursor` as `before`. `before_ms` only filters by time, which several tasks can share.
    `is_brief` omits the results. `is_paused` selects the tasks that wait for `resume`, and
    `waiting_over_s` the unfinished ones that were sent more than that many seconds ago.
    """
    return await tasks.listing.listed(
        state=state,
        agent=agent,
        text=text,
        before_ms=before_ms,
        before=before,
        is_brief=is_brief,
        outcome=outcome,
        is_paused=is_paused,
        waiting_over_s=waiting_over_s,
        limit=limit,
    )


@operations.reads()
async def spans(tasks: TaskService, task_id: TaskId) -> list[TaskSpan]:
    """Return the timing of a task and of the subtasks sent from this node."""
    return tasks.listing.spans(tasks.task_id(task_id))


@operations.reads(timeout_s=60.0)
async def timeline(tasks: TaskService, task_id: TaskId) -> list[TimelineEntry]:
    """Return a task's steps, decisions, approvals, calls, events and subtasks, oldest first.

    Only the node that runs the task has them. Any other node returns an empty list.
    """
    return await tasks.timelines.of(tasks.task_id(task_id))


@operations.reads()
async def today(tasks: TaskService) -> list[AgentDay]:
    """Count the tasks that each of this node's agents finished today (UTC)."""
    return await tasks.listing.today()


@operations.changes(for_clients=True, urgent=True)
async def cancel(
    tasks: TaskService,
    caller: Caller,
    task_id: TaskId,
    *,
    now: Annotated[bool, "Skip or end its cleanup. This only works on its agent's node."] = False,
) -> TaskInfo:
    """Cancel a task.

    A Python agent's task that has changed something first runs its `finally` and `except` blocks.
    A paused task on this node ends without them.

    Example: akshi-node task cancel 9b1c02de
    """
    return tasks.cancel(caller, task_id, skips_cleanup=now)


@operations.changes()
async def resume(tasks: TaskService, task_id: TaskId, *, repeat: bool = False) -> TaskInfo:
    """Resume a task that an error, a stop or a crash has paused.

    After a restore, it asks before its first change to the outside, unless `repeat` is set.

    Example: akshi-node task resume 9b1c02de
    """
    return tasks.resume(task_id, repeats=repeat)


@operations.changes(timeout_s=PATIENT_S)
async def resume_all(
    tasks: TaskService, agent: str | None = None, *, repeat: bool = False
) -> list[str]:
    """Resume all paused tasks, or one agent's, and return their ids."""
    return await tasks.resume_all(agent, repeats=repeat)


@operations.changes(timeout_s=PATIENT_S)
async def replay(tasks: TaskService, task_id: TaskId) -> TaskReplayed:
    """Replay a finished task and compare the results.

    The agent's host calls get their recorded responses.

    Example: akshi-node task replay 9b1c02de
    """
    return await tasks.replay(task_id)


@operations.streams(for_clients=True)
async def watch(
    tasks: TaskService, caller: Caller, task_id: TaskId, *, after: str = "", pieces: bool = False
) -> AsyncIterator[TaskStep]:
    """Stream a task's current state, then every update until the task ends.

    With `pieces`, also stream the agent's text, from the start or from the cursor `after`. The
    stream stays open while the task waits for a reply.
    """
    return tasks.watcher.watch(tasks.view(caller, task_id).id, after=after, pieces=pieces)


@operations.reads(timeout_s=60.0)
async def why(
    tasks: TaskService,
    any_id: Annotated[str, "The full id. For a task, the first 8 digits are enough."],
) -> Why:
    """Explain the status of a task or journal entry.

    Example: akshi-node why 9b1c02de
    """
    return await tasks.why(any_id)


def _message_parts(text: str, parts: list[dict[str, Any]] | None) -> list[dict[str, Any]]:
    if parts and (not text or "text" in map(kind_of, parts)):
        return parts
    return [*(parts or ()), {"text": text}]  # last, so that the other parts keep their indexes


def rest_of(answer: str, *, shown: str) -> str:
    r"""Return what to append to the streamed text `shown` so that it ends with `answer`.

    >>> rest_of("It is sunny.", shown="Looking … It is su")
    'nny.'
    >>> rest_of("It rains.", shown="Looking …")
    '\nIt rains.'
    """
    for start in range(max(0, len(shown) - len(answer)), len(shown)):
        is_word = start == 0 or shown[start - 1].isspace()
        if (
            is_word
            and answer.startswith(shown[start : start + 32])
            and answer.startswith(shown[start:])
        ):
            return answer[len(shown) - start :]
    if shown.rstrip().endswith(answer.rstrip()):
        return ""
    return answer if not shown or shown[-1].isspace() else f"\n{answer}"


CLEANUP_MS: Final = 600_000  # how often a receiver deletes expired tasks


def forgotten_ms(expires_ms: int) -> int:
    """Return a round time by which a receiver has deleted a task with this expiry."""
    return (expires_ms // CLEANUP_MS + 2) * CLEANUP_MS
