"""The `task` command group and the `why` command."""

import shlex
import string
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Final

import click

from akshi_mesh.api.errors import Denied
from akshi_mesh.cli import answers, output
from akshi_mesh.cli.arguments import given_json, given_text
from akshi_mesh.cli.conversations import Device, expiry_of, require_name, shown_name, title_of
from akshi_mesh.cli.derived import Given, derived_command, operation_command
from akshi_mesh.cli.groups import CommandGroup
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.cli.shortened import Before, note_shortened, page_at, same_command
from akshi_mesh.cli.step_printer import StepPrinter, print_steps, steps_of
from akshi_mesh.commands.task.follow import FIRST_POLL_S, follow, hint_checkout, print_result
from akshi_mesh.commands.task.map_command import map_inputs
from akshi_mesh.config.time_text import span_s
from akshi_mesh.errors import CommandFailed, Refused, Unreachable, UsageError
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.task import operations
from akshi_mesh.features.task.operations import TaskInfo, TaskReplayed
from akshi_mesh.presentation import human
from akshi_mesh.presentation.exact import exact
from akshi_mesh.presentation.questions import reply_command, short_question_id
from identity.blobs import fits_inline
from sandbox.formats.plain_text import truncate
from sync.tasks.states import TaskState

STATES = {state.word: state for state in TaskState}
# Synonyms accepted for A2A's task states.
_ALSO = {
    "queued": TaskState.SUBMITTED,
    "cancelled": TaskState.CANCELED,
    "refused": TaskState.REJECTED,
}
EXPIRES_S_MAX = 30 * 86_400
TaskId = Annotated[str, Argument("ID", help="Id of the task, or its first 8 digits.")]
Target = Annotated[
    str, Argument("TARGET", help="did:key:…/agent, name/agent, self/agent or @tag/agent.")
]
Text = Annotated[str | None, Argument("TEXT", help="Text of the task, or - for standard input.")]
Files = Annotated[list[Path] | None, Option(metavar="PATH", help="Attach this file; repeatable.")]
Data = Annotated[
    list[str] | None,
    Option(metavar="JSON", help="Send this JSON, with or without TEXT; - reads stdin. Repeatable."),
]
# The outcomes that a task's state does not show.
_OUTCOMES: Final = {"unknown": "unknown; find out before you send it again", "rejected": "rejected"}
_NEVER_STARTED: Final = "failed; it never started"
MessageId = Annotated[
    str | None,
    Option(
        "--id",
        metavar="ID",
        help="Your own id for the task. A repeat never runs within a year and a million ids.",
    ),
]
Wait = Annotated[bool, Option("--wait/--no-wait", help="Wait for the answer and print it.")]
Timeout = Annotated[str, Option(metavar="TIME", help="How long to wait.")]
Stream = Annotated[
    bool | None,
    Option(
        "--stream/--no-stream",
        help="Stream the agent's text. If output is piped, it streams to stderr by default.",
    ),
]
Expires = Annotated[
    str | None,
    Option(
        metavar="TIME",
        help="Deadline, at most 30d. Without it, a task that begins in 24h (7d by mail) gets 30d.",
    ),
]
AtLeastOnce = Annotated[
    bool,
    Option(
        "--at-least-once",
        help="Reassign a pool task if its node is lost. The task may then run twice.",
    ),
]
Interrupt = Annotated[
    bool,
    Option("--interrupt", help="Stop the conversation's running turn, and send this correction."),
]
Save = Annotated[Path | None, Option(metavar="DIR", help="Save the answer's files in DIR.")]
IfExists = Annotated[
    answers.IfExists,
    Option(help="What --save does if a file exists: number the new one, overwrite it, or fail."),
]
Conversation = Annotated[str, Option(metavar="NAME", help="Name of the conversation.")]
OptionalConversation = Annotated[
    str | None, Option(metavar="NAME", help="Start or continue the conversation with this name.")
]
ScopeOption = Annotated[
    list[str] | None,
    Option(metavar="CAP", help="Let the task use only this capability; repeatable."),
]
Metadata = Annotated[
    str | None,
    Option(metavar="JSON", help="A JSON object passed to the agent along with the text."),
]


def register(app: CommandGroup) -> None:
    app.headings = {
        "Tasks": "send map reply get list watch cancel resume replay",
        "Conversations": "conversations turns remove",
        "Coding agents": "checkout push forward",
    }
    command(app, "send")(send)
    command(app, "map")(map_inputs)
    command(app, "reply")(reply)
    command(app, "get")(get)
    command(app, "list")(list_tasks)
    command(app, "watch")(watch)
    command(app, "conversations")(conversations)
    command(app, "turns")(turns)
    command(app, "checkout")(checkout)
    command(app, "push")(push)
    command(app, "forward")(forward)
    command(app, "remove")(forget)
    operation_command(app, operations.cancel, _print_cancelled)
    command(app, "resume")(resume)
    derived_command(app, operations.replay, _show_replayed)
    app.group_options("send", {"Options": "--file --save --conversation --wait --timeout"})


def send(
    session: Session,
    target: Target,
    text: Text = None,
    *,
    wait: Wait = True,
    timeout: Timeout = "30s",
    expires: Expires = None,
    message_id: MessageId = None,
    scope: ScopeOption = None,
    file: Files = None,
    data: Data = None,
    save: Save = None,
    if_exists: IfExists = "rename",
    conversation: OptionalConversation = None,
    device: Device = None,
    metadata: Metadata = None,
    stream: Stream = None,
    at_least_once: AtLeastOnce = False,
    interrupt: Interrupt = False,
) -> None:
    """Send a task to an agent and print its answer.

    Example: akshi-node task send self/reader "what is in the notes"
    """
    wait_s = span_s(timeout)
    expires_s = span_s("24h" if expires is None else expires)
    if expires_s > EXPIRES_S_MAX:
        raise UsageError(f"--expires {expires}: must be at most 30d")
    if "/" not in target:
        raise _incomplete(session, target)
    answers.require_folder(save)
    saving = answers.save_options(save, if_exists)
    more: dict[str, Any] = {}
    if metadata is not None:
        more["metadata"] = given_json("--metadata", metadata)
    if conversation is not None and expires is None:
        more["is_lasting"] = True
    if at_least_once:
        more["at_least_once"] = True
    if interrupt:
        if not conversation:
            raise UsageError(
                "--interrupt needs --conversation", hint="akshi-node task conversations"
            )
        more["interrupt"] = True
    task = session.call(
        operations.send,
        target,
        parts=_message(session, text, file or (), data or ()),
        message_id=message_id,
        expires_s=None if expires is None else expires_s,
        scope=scope or None,
        context_id=conversation if device is None else _context_id(session, conversation, device),
        **more,
        wait_s=min(wait_s, FIRST_POLL_S) if wait else 0.0,
    )
    if task["peer"].startswith("@") and not task["final"]:  # no pool member has been assigned yet
        from akshi_mesh.commands.fleet.commands import note_unused_tag

        note_unused_tag(session, task["peer"][1:], did="")
    if wait:
        follow(session, task, timeout, saving, stream=stream)
    else:
        session.answer(task, text=task["id"])


def reply(
    session: Session,
    task_id: TaskId,
    text: Annotated[
        str | None, Argument("TEXT", help="Text of the reply, or - for standard input.")
    ] = None,
    *,
    question: Annotated[
        str | None, Option(metavar="ID", help="Refuse the reply unless this question is open.")
    ] = None,
    wait: Wait = True,
    timeout: Timeout = "30s",
    file: Files = None,
    data: Data = None,
    save: Save = None,
    if_exists: IfExists = "rename",
    stream: Stream = None,
) -> None:
    """Reply to an agent's question and print its answer.

    Example: akshi-node task reply 9b1c02de Paris
    """
    span_s(timeout)
    answers.require_folder(save)
    saving = answers.save_options(save, if_exists)
    parts = _message(session, text, file or (), data or ())
    before = session.call(operations.wait, task_id, wait_s=0.0, shown=0)
    earlier = before.get("piece", "")
    asked = before.get("question")
    question_id = question
    if asked and question in {None, short_question_id(asked["id"])}:
        question_id = asked["id"]
    task = session.call(operations.reply, task_id, parts=parts, question_id=question_id)
    if asked and question is None and not session.as_json:
        output.note(f"replied to the question: {exact(truncate(asked['text'], 200))}")
    if wait:
        follow(session, task, timeout, saving, stream=stream, skipped=len(earlier), is_reply=True)
    else:
        session.answer(task, text=task["id"])


def conversations(
    session: Session,
    *,
    limit: Annotated[int, Option(min=1, max=100, help="Maximum number of conversations.")] = 20,
    before: Before = None,
    of_devices: Annotated[
        bool, Option("--all", help="Include those started on your own devices.")
    ] = False,
) -> None:
    """List your conversations with agents, newest first.

    Example: akshi-node task conversations
    """
    fetch = partial(session.call, operations.conversations, of_devices=of_devices)
    found, more = page_at(fetch, before=before, limit=limit)
    names = _names(session)
    devices = _names(session, with_removed=False)  # `--device` needs a removed device's DID

    def row(conversation: operations.ConversationInfo) -> tuple[str, ...]:
        did, _, agent = conversation["target"].partition("/")
        when = human.when(conversation["updated_ms"])
        target = f"{names(did)}/{agent}"
        return (
            shown_name(conversation, devices),
            when,
            target,
            title_of(conversation),
            expiry_of(conversation),
        )

    session.rows(found, row, empty="no conversations")
    if more:
        note_shortened(len(found), "conversation", same_command(before=more))


def turns(
    session: Session,
    target: Target,
    conversation: Annotated[str, Argument("NAME", help="Name of the conversation.")],
    *,
    device: Device = None,
) -> None:
    """Show the messages of one of your conversations.

    Example: akshi-node task turns self/reader trip
    """
    found = session.call(operations.turns, target, _context_id(session, conversation, device))
    if session.as_json:
        output.print_json_lines(found)
        return
    if not found:
        why = f"no conversation {conversation[:40]!r} with {target}"
        raise UsageError(why, hint="akshi-node task conversations")
    ends = answers.describe_failed_turns(found)
    for turn, end in zip(found, ends, strict=True):
        output.print_lines(f"{human.when(turn['at_ms'])}  {turn['kind']}")
        output.print_quoted(turn["text"])
        if end:
            output.note(end)


def checkout(
    session: Session,
    target: Target,
    *,
    conversation: Conversation,
    device: Device = None,
    branch: Annotated[
        str | None, Option(metavar="NAME", help="Branch to update. Default: AGENT/CONVERSATION.")
    ] = None,
    timeout: Timeout = "5m",
) -> None:
    """Fetch an agent's work into a branch of this repository.

    The branch is only ever fast-forwarded. Your working tree is not changed, and no hooks run.

    Example: akshi-node task checkout server/coder --conversation fix
    """
    from akshi_mesh.commands.task import branch as branches

    if "/" not in target:
        raise _incomplete(session, target)
    remote = branches.Remote(session, target, conversation, timeout, device)
    branches.checkout(session, remote, branch)


def push(
    session: Session,
    target: Target,
    *,
    conversation: Conversation,
    device: Device = None,
    branch: Annotated[
        str | None,
        Option(
            metavar="NAME",
            help=(
                "Branch to push. Default: the conversation's if it has new commits, else the "
                "current one."
            ),
        ),
    ] = None,
    force: Annotated[
        bool,
        Option("--force", help="Push even if this discards agent work that is not on your branch."),
    ] = False,
    timeout: Timeout = "5m",
) -> None:
    """Send your new commits to a coding agent's workspace.

    Example: akshi-node task push server/coder --conversation fix
    """
    from akshi_mesh.commands.task import branch as branches

    if "/" not in target:
        raise _incomplete(session, target)
    remote = branches.Remote(session, target, conversation, timeout, device)
    branches.push(session, remote, branch, is_forced=force)


def forward(
    session: Session,
    target: Target,
    port: Annotated[int, Argument("PORT", help="Port of the server in the agent's jail.")],
    *,
    conversation: Conversation,
    device: Device = None,
    local: Annotated[
        int | None,
        Option(metavar="PORT", help="Local port, or 0 for any. Default: the same port, if free."),
    ] = None,
) -> None:
    """Open a coding agent's dev server on this machine.

    Listens on localhost until you press Ctrl-C. The page runs in your browser, outside the sandbox.

    Example: akshi-node task forward server/coder 5173 --conversation fix
    """
    from akshi_mesh.commands.task.forward import forward_port

    if "/" not in target:
        raise _incomplete(session, target)
    forward_port(session, target, _context_id(session, conversation, device), port, local)


def forget(
    session: Session,
    target: Annotated[str, Argument("TARGET", help="A task's ID, or a conversation's NODE/AGENT.")],
    *,
    conversation: Annotated[
        str | None, Option(metavar="NAME", help="Name of the conversation.")
    ] = None,
    device: Device = None,
    yes: Annotated[bool, Option("--yes", help="Do not ask for confirmation.")] = False,
) -> None:
    """Delete a finished task or a conversation on both nodes.

    Its messages and files are deleted permanently, and its unfinished tasks are cancelled. An
    offline node deletes its copy when it reconnects. A task that another node sent is only erased
    here.

    Example: akshi-node task remove self/reader --conversation trip --yes
    """
    if "/" not in target and device is None and set(target) <= set(string.hexdigits):
        _erase_task(session, target, conversation, yes=yes)
        return
    if conversation is None:
        why = "expected a task's ID, or NODE/AGENT with --conversation NAME"
        raise UsageError(why, hint="akshi-node task list")
    context_id = _context_id(session, conversation, device)
    if not yes:
        from sync.tasks.delegated import is_delegated_elsewhere

        if not is_delegated_elsewhere(context_id):
            session.call(operations.conversation, target, context_id)  # raises if it is unknown
        question = f"permanently delete the conversation {conversation!r} with {target}?"
        if not (sys.stdin.isatty() and click.confirm(question, err=True)):
            agent = shlex.quote(target)
            name = shlex.quote(conversation)
            name += "" if device is None else f" --device {shlex.quote(device)}"
            hint = f"akshi-node task remove {agent} --conversation {name} --yes"
            raise Refused("nothing was deleted, because the deletion was not confirmed", hint=hint)
    done = session.call(operations.forget, target, context_id)
    where = "on both nodes" if done.is_done and not target.startswith("self/") else "on this node"
    session.answer(done, text=f"{conversation}: deleted {where}, with its messages and files")
    for line in filter(None, () if session.as_json else (done.why, done.kept)):
        output.note(line)


def _erase_task(session: Session, task_id: str, conversation: str | None, *, yes: bool) -> None:
    what = f"task {task_id}" if conversation is None else f"the conversation {conversation!r}"
    if not (yes or (sys.stdin.isatty() and click.confirm(f"permanently erase {what}?", err=True))):
        why = "nothing was erased, because the erasure was not confirmed"
        raise Refused(why, hint="to erase without a question, add --yes")
    done = session.call(operations.erase, task_id, context_id=conversation)
    where = "" if done.is_done else " on this node"
    session.answer(done, text=f"erased {what}{where}, with its messages and files")
    for line in filter(None, () if session.as_json else (done.why, done.kept)):
        output.note(line)


def _context_id(session: Session, name: str | None, device: str | None) -> str:
    """Return the context id for the conversation `name`, started on `device` or on this node."""
    if device is None:
        return name or ""
    return session.call(operations.context_of, device, require_name(name))


def _incomplete(session: Session, target: str) -> UsageError:
    """Return the error for a target that is missing its node or agent, with a suitable hint."""
    from identity.files import load_trust

    session.require_home()
    if target.startswith("@"):
        why = f"{target} is a pool: add the name of an agent"
        return UsageError(why, hint=f"akshi-node agents list {shlex.quote(target)}")
    if target.startswith("did:") or load_trust(session.home.path).by_petname(target):
        why = f"{target} is a node: add the name of an agent"
        return UsageError(why, hint=f"akshi-node task send {shlex.quote(target)}/AGENT TEXT")
    why = f"target {target!r}: expected NODE/AGENT"
    if any(agent.name == target for agent in session.last_config().agents):
        return UsageError(why, hint=f"akshi-node task send self/{target} TEXT")
    return UsageError(why, hint="akshi-node agents list")


def get(
    session: Session, task_id: TaskId, *, save: Save = None, if_exists: IfExists = "rename"
) -> None:
    """Show a task with its steps, label and provenance.

    Example: akshi-node task get 9b1c02de
    """
    task = session.call(operations.get, task_id)
    if len(task["title"]) == operations.TITLE_CHARS:
        task = session.call(operations.get, task["id"], with_input=True)
    answers.save_options(save, if_exists)
    saved: list[str] = []
    answers.save_files(session, task, save, if_exists=if_exists, saved=saved)
    labelled = _label(session, task)
    steps = steps_of(session, task)
    timeline = _timeline(session, task)
    if session.as_json:
        more = {"labels": labelled, "steps": steps, "timeline": timeline}
        result = {**task, **{key: value for key, value in more.items() if value}}
        output.print_json(result if save is None else {**result, "saved": saved})
        return
    why, _, trace = task["why"].partition("\n")
    outcome = _NEVER_STARTED if _is_refused(task) else _OUTCOMES.get(task.get("outcome") or "")
    output.print_table(
        [
            ("id      ", task["id"]),
            ("message ", task["message_id"] or "-"),
            ("text    ", task.get("input") or task["title"] or "-"),
            ("agent   ", _agent_of(task, _names(session))),
            ("state   ", TaskState(task["state"]).word),
            *([("outcome ", outcome)] if outcome else ()),
            *([("stage   ", stage)] if (stage := _stage_of(task)) else ()),
            ("delivery", task["delivery"] + (f": {why}" if why else "")),
            ("created ", human.when(task["created_ms"])),
            *(() if task["final"] else [("expires ", human.when(task["expires_ms"]))]),
            *([("label   ", labelled.label.in_words())] if labelled else ()),
        ]
    )
    provenance = labelled.way if labelled else ()
    output.print_table(("provenance", step.what, step.in_words()) for step in provenance)
    if timeline:
        from akshi_mesh.presentation.timeline import timeline_rows

        output.print_table(timeline_rows(timeline, is_in_doubt=task.get("outcome") == "unknown"))
    print_steps(steps)
    if error := task.get("error"):
        output.print_lines("its error:")
        output.print_quoted(error)
    texts = list(filter(None, (trace, answers.text_of(session, task))))
    # Keeps the answer apart from the last step's output.
    if steps and texts:
        output.print_lines("the agent says:")
    for text in texts:
        output.print_quoted(text)
    if save is None:
        hint_checkout(session, task)
    if task["hint"]:
        output.hint(task["hint"])


def _label(session: Session, task: TaskInfo) -> agents.LabelledTask | None:
    try:
        return session.call(agents.task_label, bytes.fromhex(task["id"]))
    except Denied:  # the caller is an API client
        return None


def _timeline(session: Session, task: TaskInfo) -> list[operations.TimelineEntry]:
    if task["direction"] == "sent":  # only the agent's node has one
        return []
    try:
        return session.call(operations.timeline, task["id"])
    except Denied:  # the caller is an API client
        return []


def _stage_of(task: TaskInfo) -> str:
    return "" if task["state"] == TaskState.COMPLETED else task.get("stage", "")


def _is_refused(task: TaskInfo) -> bool:
    """Return whether a task has the state `rejected`, which is not the outcome of that name."""
    return task["state"] == TaskState.REJECTED and task.get("outcome") == "failed"


def _state_of(task: TaskInfo) -> str:
    """Return a task's state, and its outcome if the state does not show it."""
    word = TaskState(task["state"]).word
    if task.get("outcome") == "unknown" or _is_refused(task):
        return f"{word}, outcome {task['outcome']}"
    return f"{word}, rejected" if task.get("outcome") == "rejected" else word


def list_tasks(
    session: Session,
    *,
    state: Annotated[
        str | None,
        Option(metavar="STATE", help="Only tasks in this state: " + ", ".join(STATES) + "."),
    ] = None,
    outcome: Annotated[
        operations.Outcome | None,
        Option(help="Only tasks with this outcome. A cancelled one is failed or unknown."),
    ] = None,
    paused: Annotated[
        bool, Option("--paused", help="Only tasks that wait for `task resume`.")
    ] = False,
    waiting_over: Annotated[
        str | None,
        Option(metavar="TIME", help="Only unfinished tasks that were sent over TIME ago."),
    ] = None,
    limit: Annotated[int, Option(min=1, max=10_000, help="Maximum number of tasks.")] = 20,
    before: Before = None,
) -> None:
    """List tasks, newest first.

    Example: akshi-node task list --outcome unknown
    """
    from sync.tasks.device_context import DeviceContext

    a2a = None if state is None else _a2a(state)
    if outcome is not None and (paused or waiting_over is not None):
        raise UsageError("an unfinished task has no outcome yet; leave out --outcome")
    fetch = partial(
        session.call,
        operations.list_,
        state=a2a,
        outcome=outcome,
        is_paused=paused,
        waiting_over_s=None if waiting_over is None else span_s(waiting_over),
        limit=limit,
    )
    tasks, more = page_at(fetch, before=before, limit=limit)
    names = _names(session)

    def row(task: TaskInfo) -> tuple[str, ...]:
        when = human.when(task["created_ms"])
        word = _state_of(task)
        if not task["final"]:
            word += ", paused" if task.get("is_held") else f", {task['delivery']}"
        if not sys.stdout.isatty():  # scripts parse these columns
            return task["id"], when, task["direction"], word, _address(task, names)
        of_device = DeviceContext.parse(task["context_id"])
        name = of_device.name if of_device else task["context_id"]
        name = "-" if name == task["id"] else truncate(name, 16)
        text = truncate(" ".join(task["title"].split()), 40)
        stage = truncate(" ".join(_stage_of(task).split()), 24)
        return task["id"][:8], when, word, _agent_of(task, names), name, text, stage

    session.rows(tasks, row, empty="no tasks")
    if more:
        note_shortened(len(tasks), "task", same_command(before=more))


def watch(session: Session, task_id: TaskId) -> None:
    """Follow a task until it ends.

    Example: akshi-node task watch 9b1c02de
    """
    has_events = False
    steps = StepPrinter(session)
    try:
        for step in session.call(operations.watch, task_id):
            event = step.event
            has_events = True
            if not session.as_json and (event["task"] or event["text"]):
                steps.show(event["task"] or session.call(operations.get, event["id"]))
            if event["task"] is not None and event["final"]:
                print_result(session, event["task"])
                return
            if steps.has_steps and event["state"] == TaskState.WORKING and sys.stdout.isatty():
                continue  # the progress text only repeats the step's title
            session.answer(
                event, text=f"{TaskState(event['state']).word}  {event['text']}".rstrip()
            )
            if question := event.get("question"):
                output.hint(reply_command(event["id"], question["id"]))
    except Unreachable:
        if not has_events:
            raise
    raise Unreachable("the node stopped before the task finished", hint="akshi-node run --detach")


@output.ignoring_closed_pipes()
def _show_replayed(session: Session, replayed: operations.TaskReplayed, _: Given) -> None:
    session.answer(replayed, text="" if replayed["differs"] else _agreement(replayed))
    if replayed["differs"]:
        hint = (
            ""
            if replayed["module"] == replayed["module_then"]
            else "the agent's code has changed since the task ran"
        )
        raise CommandFailed(f"task {replayed['id'][:8]}: {replayed['differs']}", hint=hint)


def _agreement(replayed: TaskReplayed) -> str:
    calls = human.plural(replayed["calls"], "call")
    return f"replay matched: {calls} and the same answer, in a fresh worker of {replayed['agent']}"


def resume(
    session: Session,
    task_id: Annotated[
        str | None, Argument("ID", help="Id of the task, or its first 8 digits.")
    ] = None,
    *,
    every: Annotated[bool, Option("--all", help="Resume all paused tasks.")] = False,
    agent: Annotated[
        str | None, Option(metavar="NAME", help="Resume all paused tasks of this agent.")
    ] = None,
    repeat: Annotated[
        bool, Option("--repeat", help="After a restore, repeat changes without asking.")
    ] = False,
) -> None:
    """Resume a task that an error, a stop or a crash has paused.

    After an error, the task tries the agent's current code. If that does not repeat the task's
    earlier calls, nothing is sent, and the task pauses again.

    After a restore, the task asks for approval before its first change to the outside, because it
    may have made that change since the backup.

    Example: akshi-node task resume 9b1c02de
    """
    if (task_id is None) != (every or agent is not None):
        raise UsageError("specify either a task ID, or --all or --agent NAME")
    if task_id is None:
        ids = session.call(operations.resume_all, agent, repeat=repeat)
        text = (
            f"resumed {human.plural(len(ids), 'task')}"
            if ids
            else "no tasks are waiting to be resumed"
        )
        session.answer({"resumed": ids}, text=text)
    elif session.as_json:
        output.print_json(session.call(operations.resume, task_id, repeat=repeat))
    else:
        _print_state(session.call(operations.resume, task_id, repeat=repeat))


def _print_state(task: TaskInfo) -> None:
    output.print_lines(f"{task['id']} is {_state_of(task)}")


def _print_cancelled(task: TaskInfo) -> None:
    _print_state(task)
    if task["direction"] == "sent" and not task["final"]:
        output.note(
            "the task is being cancelled; it ends when the agent's node has received the request,"
            " and the agent has cleaned up"
        )
    elif task["final"] and task["state"] != TaskState.CANCELED:
        output.note("nothing was cancelled, because the task had already ended")


def register_root(app: click.Group) -> None:
    """Add the top-level `why` command."""
    operation_command(app, operations.why, _print_why)


def _print_why(answer: operations.Why) -> None:
    # Print line by line, so that a newline in a peer's text cannot forge another line.
    for line in (f"{answer['kind']} {answer['id']}", *answer["story"]):
        output.print_wrapped(line)
    if answer["hint"]:
        output.hint(answer["hint"])


def _message(
    session: Session, text: str | None, files: Sequence[Path], data: Sequence[str]
) -> list[dict[str, Any]]:
    """Return the parts of a message, uploading files and large contents to the node first."""
    if text is None and not data:
        raise UsageError("missing argument 'TEXT'", hint="give TEXT, --data JSON, or both")
    content = None if text is None else given_text(text)
    values = [given_json("--data", given) for given in data]
    parts = answers.file_parts(session, files)
    for value in values:
        parts.append({"data": value} if fits_inline(value) else session.node().data_part(value))
    if content is None:
        return parts
    return [{"text": content} if fits_inline(content) else session.node().upload(content), *parts]


def _a2a(state: str) -> str:
    """Convert a state that the user typed to its A2A name. Raises UsageError."""
    short = state.lower().replace("_", "-").removeprefix("task-state-")
    found = STATES.get(short) or _ALSO.get(short)
    if found is None:
        raise UsageError(f"state {state[:40]!r}: expected one of {', '.join(STATES)}")
    return found


def _names(session: Session, *, with_removed: bool = True) -> Callable[[str], str]:
    """Return a function that turns a DID into the name of the node."""
    from functools import cache

    from akshi_mesh.features.trust import operations as trust_operations
    from identity.files import load_trust
    from identity.keys import Did

    trust = load_trust(session.home.path)

    @cache
    def name_of(did: str) -> str:
        if did.startswith("@"):
            return did
        key = Did.parse(did).public_key
        # The names of fleet members and removed peers are in the node's database.
        if trust.fleets or (with_removed and trust.get(key) is None):
            with suppress(Denied):  # the caller is an API client
                return session.call(trust_operations.name_of, did)
        return trust.name_of(key)

    return name_of


def _address(task: TaskInfo, name_of: Callable[[str], str]) -> str:
    node = "self" if task["direction"] == "local" else name_of(task["peer"])
    if (pool := task.get("pool")) and pool != node:
        return f"{pool}/{task['agent']} on {node}"
    return f"{node}/{task['agent']}"


def _agent_of(task: TaskInfo, name_of: Callable[[str], str]) -> str:
    """Format a task's agent as NODE/AGENT, or as "self/AGENT for SENDER" if it was received."""
    if task["direction"] == "received":
        return f"self/{task['agent']} for {name_of(task['peer'])}"
    return _address(task, name_of)
