"""Collect what agents have for the owner, and put it into a channel's outbox."""

from contextlib import suppress
from typing import Any, Final

import trio

from akshi_mesh.api.errors import NotFound
from akshi_mesh.assistant.channels.approvals import ChatApprovals
from akshi_mesh.assistant.channels.confirmations import ChatConfirmations, confirmation_messages
from akshi_mesh.assistant.channels.keys import MessageKind, question_key
from akshi_mesh.assistant.channels.messenger import ChatText
from akshi_mesh.assistant.channels.outbox import ChatOutbox
from akshi_mesh.assistant.channels.parts import content_of, parts_in
from akshi_mesh.assistant.channels.rendering import with_hint
from akshi_mesh.assistant.channels.store import ChannelStore, ChatTask
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.posts import StoredPost
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.chat import operations as chat
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.task.operations import TaskInfo, TaskState
from akshi_mesh.process.machine_clock import wall_ms
from identity.blobs import blob_at, kind_of
from identity.errors import AkshiError
from identity.keys import Did
from sandbox.formats.file_names import portable, with_letters_only
from sandbox.pacing.signal import Signal
from sync.errors import UnknownTask

ANSWER_CHARS_MAX: Final = 40_000  # ten messages; a longer answer is easier to read as a file
RECHECK_S: Final = 5.0  # a task's reason for waiting can change without an event
SILENT_MS: Final = 15_000  # then the owner is told why a task is not running
FOLLOWED_MAX: Final = 64  # the oldest open tasks; later ones are collected when these end
REASON_CHARS_MAX: Final = 1_000


class AnswerCollector:
    """Follows a channel's open tasks."""

    def __init__(
        self, node: NodeContext, store: ChannelStore, outbox: ChatOutbox, approvals: ChatApprovals
    ) -> None:
        self.changed = Signal()  # notify this after opening a task
        self.working: list[ChatTask] = []  # the running tasks, as of the last check
        self.started_working = Signal()
        self.confirmations = ChatConfirmations(node, store, outbox)
        self._node = node
        self._store = store
        self._outbox = outbox
        self._approvals = approvals

    async def collect(self) -> None:
        """Check each open task once, then wait until one may have changed."""
        open_tasks = self._store.tasks()[:FOLLOWED_MAX]
        async with trio.open_nursery() as nursery:
            if open_tasks:  # this starts first, so that a change during the checks is not missed
                await nursery.start(self._notify_on_change, open_tasks)
            working = [task for task in open_tasks if await self._check(task)]
            if set(working) - set(self.working):
                self.started_working.notify()
            self.working = working
            if self._store.tasks()[:FOLLOWED_MAX] == open_tasks:
                await self.changed.wait()
            nursery.cancel_scope.cancel()

    async def _notify_on_change(
        self, open_tasks: list[ChatTask], *, task_status: trio.TaskStatus[None]
    ) -> None:
        task_status.started()
        with trio.move_on_after(RECHECK_S):
            await self._node.router.wait_changed(bytes.fromhex(task.id) for task in open_tasks)
        await trio.sleep(0.05)  # a streaming task changes with every token
        self.changed.notify()

    async def look_up(self, task: ChatTask) -> TaskInfo | None:
        """Return a task, or None if it has been deleted."""
        try:
            info: TaskInfo = await self._node.call(tasks.get, task.id)
        except NotFound, UnknownTask:
            return None
        # A reason is shortened and put on one line, after which a secret might not be recognized.
        if why := info.get("why"):
            info = info.copy()
            info["why"] = self._node.cleaned(why)
        return info

    async def _check(self, task: ChatTask) -> bool:
        """Put a task's news into the outbox, and return whether it is working."""
        info = await self.look_up(task)
        if info is not None and not info["final"]:
            await self.confirmations.collect_if_due(task)
        if info is None:
            self.confirmations.reset_timers(task)
            self._store.close_task(task.id)
        elif info["final"]:
            await self._add_output(task, info, f"{MessageKind.ANSWER} {task.id}")
        elif question := info["question"]:
            key = question_key(task.id, question["id"])
            if self._store.by_key(key) is None:
                await self._add_output(task, info, key)
        elif info.get("is_held"):
            key = f"paused {task.id}"
            if self._store.by_key(key) is None:
                text = _pause_of(info, is_trusted=self._store.row.is_trusted)
                self._outbox.say(key, text, context_id=task.context_id)
        elif self._approvals.is_blocking(info):
            text = "Your message waits until you answer an earlier approval request."
            self._explain_wait(task, info, f"blocked {task.id}", text)
        elif info["delivery"] in {"queued", "posted"}:
            if info["why"]:
                text = f"Waiting: {_reason_of(info)}\nTo cancel it: /stop"
                self._explain_wait(task, info, f"waiting {task.id}", text)
        else:
            self._store.forget(f"paused {task.id}")  # a resumed task can be paused again
            return info.get("wait_reason") != "approval"
        return False

    def _explain_wait(self, task: ChatTask, info: TaskInfo, key: str, text: str) -> None:
        """Say once why a task is not running, unless it is new."""
        if wall_ms() - info["created_ms"] > SILENT_MS and self._store.by_key(key) is None:
            self._outbox.say(key, text, context_id=task.context_id)

    async def _add_output(self, task: ChatTask, info: TaskInfo, key: str) -> None:
        messages, files = await self._render(info)
        confirmations = await self.confirmations.fetch(task)
        with self._store.database.transaction():
            self._outbox.add_texts(key, messages, context_id=task.context_id)
            for number, (name, part) in enumerate(files):
                file_key = f"{key} file {number}" if messages or number else key
                self._outbox.add_file(
                    file_key, name, part, task_id=task.id, context_id=task.context_id
                )
            if info["final"] and info["state"] != TaskState.COMPLETED:
                self._outbox.say(f"{key} end", _failure_of(info), context_id=task.context_id)
            elif not messages and not files:
                what = "finished without an answer" if info["final"] else "waits for your reply"
                self._outbox.say(key, f"The agent {what}.", context_id=task.context_id)
            self.confirmations.add(task, confirmations)
            if info["final"]:
                self.confirmations.keep_following(task)
                self._store.close_task(task.id)
            if task.context_id == self._store.row.context_id:
                self._store.update(active_ms=max(self._store.row.active_ms, info["updated_ms"]))

    async def _render(
        self, info: TaskInfo
    ) -> tuple[list[ChatText], list[tuple[str, dict[str, Any]]]]:
        """Return the messages for a task's question or result, and its files with their names."""
        texts: list[str] = []
        files = []
        for part in parts_in(info):
            kind = kind_of(part)
            blob = blob_at(part.get("url"))
            if kind == "raw":
                name = self._node.cleaned(str(part.get("filename", "")))
                files.append((_safe_name(name), part))
                continue
            text = None
            if blob is None or blob.size <= 4 * ANSWER_CHARS_MAX:
                with suppress(NotFound):  # sending it as a file fails too, and tells the owner
                    text = (await content_of(self._node, info["id"], part)).decode(errors="replace")
            if text is None or len(text) + sum(map(len, texts)) > ANSWER_CHARS_MAX:
                files.append(("answer.json" if kind == "data" else "answer.md", part))
            else:
                texts.append(f"```\n{text}\n```" if kind == "data" else text)
        return await self._outbox.render("\n\n".join(texts)), files


class PostCollector:
    """Delivers reminders, briefings and other posts."""

    def __init__(self, node: NodeContext, store: ChannelStore, outbox: ChatOutbox) -> None:
        self._node = node
        self._store = store
        self._outbox = outbox
        self._is_assistant = False

    async def collect(self) -> None:
        """Wait for new posts, and put them into the outbox."""
        for post in await self._node.posts.wait_after(self._store.row.post_number):
            await self._outbox.wait_for_room()
            await self._add(post)

    async def _add(self, post: StoredPost) -> None:
        is_from_agent = f"{Did(post.peer)}/{post.agent}" == self._store.row.agent
        is_own = post.peer == self._node.me or self._node.trust.is_own_device(post.peer)
        messages = []
        if is_from_agent and is_own and post.reason == "changes":
            messages = confirmation_messages(post.text.split("\n"), self._outbox.limits)
        elif is_from_agent:
            messages = await self._outbox.render(post.text, is_literal=post.reason == "reminder")
        is_detached = is_from_agent and await self._detaches_posts()
        with self._store.database.transaction():
            self._store.update(post_number=post.number)
            if is_from_agent:
                self._outbox.add_post(post, messages, is_detached=is_detached)
            elif is_own and not post.is_read:
                # The owner chose the chat as a destination for one agent's text only.
                author = f"{self._node.name_of(post.peer)}/{post.agent}"
                text = f"{author} has a new message for you in the dashboard."
                self._outbox.say(f"news {post.id.hex()}", text, is_silent=post.is_silent)

    async def _detaches_posts(self) -> bool:
        """Return whether the agent's posts leave the chat's current conversation alone.

        A user's own bot may rely on getting the answer to a post in that post's conversation.
        """
        row = self._store.row
        if not row.is_conversational:
            return False
        with suppress(OperatorError, AkshiError):  # then the agent's last answer still holds
            self._is_assistant = await self._node.call(chat.is_assistant, row.agent)
        return self._is_assistant


def _reason_of(info: TaskInfo) -> str:
    why = (info["why"] or info["text"] or "no reason was given")[:REASON_CHARS_MAX]
    # An agent can write the reason, so it stays on the line that introduces it.
    return with_hint(" ".join(why.split()), info["hint"])


def _pause_of(info: TaskInfo, *, is_trusted: bool) -> str:
    if is_trusted:
        info = info | {"hint": f"To resume it: /resume_{info['id'][:8]}"}
    return f"Paused: {_reason_of(info)}\nTo cancel it: /stop"


def _failure_of(info: TaskInfo) -> str:
    if info["state"] == TaskState.CANCELED:
        return "Stopped."
    text = f"The task {info['id'][:8]} did not complete: {_reason_of(info)}"
    if info.get("outcome") == "unknown":
        text += "\nIts outcome is unknown. Find out before you send it again."
    return text


def _safe_name(name: str) -> str:
    return portable(with_letters_only(name[-100:], " .()+-").strip(". ")) or "file"
