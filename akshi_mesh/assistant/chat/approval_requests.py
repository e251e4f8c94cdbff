"""Find and answer the approval requests that a task is waiting for."""

import math
import time
from collections.abc import Iterable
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
    """An approval request that a chat shows to the user, with methods to answer it.

    Each answer includes the request's hash, so it applies only to what the user saw.
    """

    session: Session
    info: ApprovalInfo

    @property
    def id(self) -> str:
        """The request ID, qualified by its node so that it is unique across nodes."""
        return f"{'self' if self.info['name'] == 'self' else self.info['node']}/{self.info['id']}"

    @property
    def key(self) -> tuple[str, str]:
        """A key that keeps an approval request from being shown twice.

        It changes if the user's answer is rejected, so that the request is then shown again.
        """
        return self.id, self.info["answer_state"]

    def rules(self) -> list[AlwaysRule]:
        """Return the "always allow" rules that the user can choose from, narrowest first."""
        try:
            return self.session.call(approvals.choices, self.id)
        except ControlError:
            return []

    def is_open(self) -> bool:
        """Return False once the request has ended or has been answered elsewhere."""
        try:
            now = self.session.call(approvals.show, self.id)
        except NoNode:
            return True
        except ControlError:
            return False
        return now["state"] == "pending" and now["answer"] is None

    def answer(self, decision: Decision, note: str = "") -> str:
        """Approve or deny the request. Return why the answer was rejected, or "" on success."""
        hashes = [bytes.fromhex(self.info["hash"])]
        (result,) = self.session.call(
            approvals.answer, [self.id], hashes=hashes, decision=decision, note=note or None
        )
        return "" if result["ok"] else result["why"]

    def others_of_step(self) -> list[ShownRequest]:
        """Return the other open requests that one answer may approve along with this one."""
        if not approvals.may_share_answer(self.info, self.info):
            return []
        time.sleep(approvals.GATHER_S)
        return [
            ShownRequest(self.session, info)
            for info in self.session.call(approvals.list_)
            if approvals.may_share_answer(self.info, info)
            and info["id"] != self.info["id"]
            and info["answer"] is None
        ]

    def allow_always(self, rule: AlwaysRule) -> None:
        """Save the "always allow" rule that was shown to the user, and approve the request."""
        shown = bytes.fromhex(self.info["hash"])
        self.session.call(approvals.always, self.id, hash=shown, after=rule.after)
        if self.info["name"] == "self":  # a remote node reloads itself
            self.session.call(node_operations.reload)


class Attendance:
    """Tells the node which tasks the user is watching in a chat.

    The node then delays notifications about those tasks' approval requests.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._told_s: dict[str, float] = {}

    def renew(self, task_id: str) -> None:
        """Tell the node that the user is still watching a task. Calls are rate-limited."""
        if time.monotonic() - self._told_s.get(task_id, -math.inf) > approvals.ATTEND_S / 3:
            self._told_s[task_id] = time.monotonic()
            with suppress(ControlError, NoNode):
                self._session.call(approvals.attend, bytes.fromhex(task_id))


def approve_all(requests: Iterable[ShownRequest]) -> str:
    """Approve each of `requests`. Return why some answers were rejected, or "" on success."""
    return "; ".join(filter(None, [request.answer("approve") for request in requests]))


def requests_of(session: Session, task: TaskInfo) -> list[ShownRequest]:
    """Return the unanswered approval requests of a task and its subtasks."""
    waiting = [info for info in session.call(approvals.list_) if info["answer"] is None]
    ours = {span.id for span in session.call(tasks.spans, task["id"])} if waiting else set()
    about = (
        info
        for info in waiting
        if approvals.is_about(info, ours, wait_reason=task["wait_reason"])
        or approvals.is_delegated_by(info, task)
    )
    return [ShownRequest(session, info) for info in about]
