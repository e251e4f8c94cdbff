"""The errors that the client raises, besides those that a node returns."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from akshi_mesh.api.connection import NoNode
from akshi_mesh.api.errors import ControlError
from akshi_mesh.errors import CommandFailed, Error, UsageError

if TYPE_CHECKING:
    from akshi_schema.records import RecordWrite


class NodeBug(ControlError):
    """The node hit an internal error. The traceback is in its log."""

    exit_code = 1

    def __init__(self, status: int) -> None:
        super().__init__(f"internal error of the node (http {status}); the traceback is in its log")


class BodyTooLarge(NodeBug):
    """A proxy refused a request for its size."""

    def __init__(self) -> None:
        why = "a proxy refused the request as too large (http 413)"
        ControlError.__init__(self, why, hint="raise its limit; in nginx: client_max_body_size 1g")


def describe_outcome(task: Mapping[str, Any], why: str) -> str:
    """Word a rejection or an unknown outcome that has the reason `why`. Otherwise return ""."""
    if task.get("outcome") == "unknown":
        return f"outcome unknown: {why}; find out before you send it again"
    return f"rejected: {why}" if task.get("outcome") == "rejected" else ""


class NotCompleted(CommandFailed):
    """The task did not complete successfully. The `task` attribute is its `TaskInfo`."""

    def __init__(self, task: Mapping[str, Any]) -> None:
        state = task["state"].removeprefix("TASK_STATE_").lower().replace("_", " ")
        why = task["why"] or task["text"] or "no reason given"
        message = describe_outcome(task, why) or f"{state}: {why}"
        super().__init__(f"task {task['id']} {message}", hint=task["hint"])
        self.task = task
        self.may_have_run = not task.get("never_ran")
        if self.hint:
            self.add_note(f"hint: {self.hint}")  # for the traceback


class InputRequired(NotCompleted):
    """The agent asked `question`. Call `reply(task["id"], text, question_id=question_id)`."""

    def __init__(self, task: Mapping[str, Any], question: str) -> None:
        super().__init__({**task, "why": f"it asks {question[:200]!r}"})
        self.task = task
        self.question = question
        self.question_id: str | None = (task.get("question") or {}).get("id")


class InvalidInput(NotCompleted):
    """The agent refused the task's input. The message names each field and its expected type."""


class Rejected(NotCompleted):
    """The agent, or a person whom it asked, said no. A node's own refusal is not a rejection."""


class OutcomeUnknown(NotCompleted):
    """An action of the task may or may not have happened. Find out before you send it again."""


class InvalidResult(CommandFailed):
    """The task completed, but not with the JSON that was expected. `task` is its `TaskInfo`."""

    def __init__(self, task: Mapping[str, Any], why: str) -> None:
        hint = f"akshi-node task get {task['id']}"
        super().__init__(f"task {task['id']} returned an unexpected result: {why}", hint=hint)
        self.task = task


class TaskTimeout(Error, TimeoutError):
    """The task did not end within `wait_s`. It continues, unless `request_all` sent it.

    Attributes:
        task_id: Pass it to the client's `task` method to wait again, or to cancel the task.
        task: Its `TaskInfo`.
    """

    def __init__(
        self, task: Mapping[str, Any], wait_s: float, *, is_canceled: bool = False
    ) -> None:
        self.task = task
        self.task_id: str = task["id"]
        self.may_have_run = not task.get("never_ran")
        state = "is still running"
        if is_canceled:
            state = "was canceled, and " + ("may have run" if self.may_have_run else "did not run")
        why = f": {task['why']}" if task.get("why") else ""
        message = f"no answer within {wait_s:g} s; task {self.task_id} {state}{why}"
        super().__init__(message, hint=task.get("hint", ""))


class InvalidRecord(UsageError, ValueError):
    """A record or an update does not fit the class. The message names each field."""


class PartlyWritten(CommandFailed):
    """`update_many` failed after `writes`. The next `uncertain` updates may also be written."""

    def __init__(
        self,
        writes: "list[RecordWrite]",  # noqa: UP037 - so that `inspect.signature` works for users
        batch_size: int,
        cause: Error,
    ) -> None:
        self.writes = writes
        self.uncertain = batch_size if isinstance(cause, NoNode | NodeBug) else 0
        rest = f"possibly the next {batch_size:,}" if self.uncertain else "no others"
        why = f"{cause}; the first {len(writes):,} updates were written, and {rest}"
        super().__init__(why, hint=cause.hint)
