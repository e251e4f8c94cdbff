"""Post the changes that were made in place of an approval, if no chat has shown them.

An agent with `ask_less` may skip an approval only because the owner sees the change. A chat reports
what it has shown with `mark_shown`, and any other change is sent to the conversation as a post.

The agent's node keeps the list, because the device that sent the message may be off by now. A lost
report from a chat only causes a second copy. Spec: docs/spec/tasks.md, "Confirmations".
"""

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NoReturn

import trio

from akshi_mesh.context.posts import NewPost
from akshi_mesh.features.chat.operations import CONFIRM_S, confirmation_lines, undo_command
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.process.containment import contained
from sandbox.pacing.signal import Signal

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

SCHEMA: Final = """CREATE TABLE IF NOT EXISTS unshown_confirmations (
    task_id BLOB NOT NULL,
    number INTEGER NOT NULL,
    PRIMARY KEY (task_id, number)
) STRICT, WITHOUT ROWID"""
WAIT_S: Final = CONFIRM_S + 30.0  # leaves a chat time to deliver the confirmation and report that


@dataclass(eq=False, repr=False)
class UnshownChanges:
    """The confirmations of this node's attended tasks that no chat has reported as shown."""

    node: NodeContext
    _added: Signal = field(default_factory=Signal)
    # When to post each confirmation, by task ID and number. A restart resets these deadlines.
    _due_s: dict[tuple[bytes, int], float] = field(default_factory=dict)

    def add(self, task_id: bytes, number: int) -> None:
        """Start waiting for a confirmation to be shown, in the transaction that stores it."""
        sql = "INSERT OR IGNORE INTO unshown_confirmations VALUES (?, ?)"
        self.node.database.execute(sql, (task_id, number))
        self._added.notify()

    def remove(self, task_id: bytes, number: int) -> None:
        """Stop waiting for a task's confirmations up to `number`."""
        with self.node.database.joined():
            sql = "DELETE FROM unshown_confirmations WHERE task_id = ? AND number <= ?"
            self.node.database.execute(sql, (task_id, number))

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Post the confirmations that are still unshown after `WAIT_S`, until cancelled."""
        task_status.started()
        while True:
            task_id = await self._next_due()
            # A post clears all rows of its task, so include any that are waiting for a retry.
            first = min(number for row_task, number in self._due_s if row_task == task_id)
            with contained("confirmation.not_posted", task=task_id.hex()):
                await self._post(task_id, first)

    async def _next_due(self) -> bytes:
        """Wait until a confirmation is due, schedule its retry, and return its task's ID."""
        sql = "SELECT task_id, number FROM unshown_confirmations ORDER BY number"
        while True:
            rows = self.node.database.rows(sql)
            now_s = trio.current_time()
            self._due_s = {row: self._due_s.get(row, now_s + WAIT_S) for row in rows}
            next_due_s = min(self._due_s.values(), default=math.inf)
            if next_due_s <= now_s:
                task_id, number = min(self._due_s, key=lambda row: self._due_s[row])
                self._due_s[task_id, number] = now_s + WAIT_S
                return task_id
            with trio.move_on_at(next_due_s):
                await self._added.wait()

    async def _post(self, task_id: bytes, first: int) -> None:
        """Post a task's confirmations from the number `first` on, if one of them must be seen."""
        task = self.node.tasks.received.get(task_id)  # None if its conversation was deleted
        listed = await self.node.call(tasks.confirmations, task_id.hex()) if task else []
        changes = [item for item in listed if item.number >= first and not item.condition]
        # Changes with `lines` replaced an approval, and come first because a long post is cut.
        changes.sort(key=lambda item: not item.lines)
        with self.node.database.transaction():
            self.remove(task_id, max((item.number for item in listed), default=first))
            if task is None or not any(item.lines for item in changes):
                return
            lines = ["No chat has shown you these changes:", *confirmation_lines(changes)]
            if any(item.can_undo for item in changes):
                lines.append(f"To undo them: {undo_command(task_id.hex())}")
            post = NewPost(
                key=b"changes %b %d" % (task_id, first),
                agent=task.agent,
                context=task.context,
                text="\n".join(lines),
                label=None,  # a confirmation can show data that its task has never read
                reason="changes",
            )
            self.node.posts.add(post)
