"""Find the approvals that one task waits for, and answer them as they were shown."""

import math
import time
from contextlib import suppress
from dataclasses import dataclass

from akshi_mesh.api.errors import ControlError
from akshi_mesh.cli.session import Session
from akshi_mesh.client import NoNode
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.approvals.operations import AlwaysRule, ApprovalInfo, Decision
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.task.operations import TaskInfo


@dataclass(frozen=True, slots=True)
class ShownRequest:
    """An approval as a person sees it. Each answer is bound to its hash."""

    session: Session
    info: ApprovalInfo

    @property
    def id(self) -> str:
        """An id that no question of another node can have."""
        return f"{'self' if self.info['name'] == 'self' else self.info['node']}/{self.info['id']}"

    @property
    def key(self) -> tuple[str, str]:
        """What makes it worth showing again: its id, and why an answer did not count."""
        return self.id, self.info["answer_state"]

    def rules(self) -> list[AlwaysRule]:
        """Return the rules that "always" can write for this person, the narrowest first."""
        try:
            return self.session.call(approvals.choices, self.id)
        except ControlError:
            return []

    def is_open(self) -> bool:
        """Return False once it has ended, or was answered elsewhere."""
        try:
            now = self.session.call(approvals.show, self.id)
        except NoNode:
            return True
        except ControlError:
            return False
        return now["state"] == "pending" and now["answer"] is None

    def answer(self, decision: Decision, note: str = "") -> str:
        """Approve or deny it; return why that did not count, or an empty text."""
        hashes = [bytes.fromhex(self.info["hash"])]
        (result,) = self.session.call(
            approvals.answer, [self.id], hashes=hashes, decision=decision, note=note or None
        )
        return "" if result["ok"] else result["why"]

    def allow_always(self, rule: AlwaysRule) -> None:
        """Write the rule that the person has seen, and approve."""
        shown = bytes.fromhex(self.info["hash"])
        self.session.call(approvals.always, self.id, hash=shown, after=rule.after)
        if self.info["name"] == "self":  # another node does so itself
            self.session.call(node_operations.reload)


class Attendance:
    """Tells the node that a person follows tasks here, so that no notification repeats them."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._told_s: dict[str, float] = {}

    def renew(self, task_id: str) -> None:
        """Tell it, unless that was done a moment ago."""
        if time.monotonic() - self._told_s.get(task_id, -math.inf) > approvals.ATTEND_S / 3:
            self._told_s[task_id] = time.monotonic()
            with suppress(ControlError, NoNode):
                self._session.call(approvals.attend, bytes.fromhex(task_id))


def requests_of(session: Session, task: TaskInfo) -> list[ShownRequest]:
    """Return what a task, and those that it led to, want the person to allow."""
    waiting = [one for one in session.call(approvals.list_) if one["answer"] is None]
    ours = {span.id for span in session.call(tasks.spans, task["id"])} if waiting else set()
    why = task["why"]
    wait = task.get("wait_reason")
    about = (info for info in waiting if approvals.is_about(info, ours, why=why, wait_reason=wait))
    return [ShownRequest(session, info) for info in about]
