"""Stream one task's output, steps, approval requests and wait reasons to an editor."""

import queue
import threading
from typing import Final

from akshi_mesh.api.errors import ControlError
from akshi_mesh.assistant.chat.approval_requests import (
    Attendance,
    ShownRequest,
    approve_all,
    requests_of,
)
from akshi_mesh.assistant.chat.editor_view import EditorView
from akshi_mesh.cli import answers
from akshi_mesh.cli.session import Session
from akshi_mesh.client import NoNode, connect, parts_of
from akshi_mesh.commands.approvals import asking
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.task.operations import TaskEvent, TaskInfo, TaskQuestion, TaskState
from akshi_mesh.presentation import diagnostics
from akshi_mesh.presentation.exact import revealed
from identity.blobs import kind_of

POLL_S: Final = 0.7  # idle time before checking why the task is waiting
PATCH: Final = "changes.patch"
PATCH_BYTES_MAX: Final = 100_000  # the most that is shown in the editor


class EditorTurn:
    """Streams one task's output and approval requests to a code editor.

    If the agent asks a question, the task continues with the user's next prompt.

    Attributes:
        question: the agent's unanswered question, or None.
    """

    def __init__(self, session: Session, view: EditorView, task_id: str) -> None:
        self.task_id = task_id
        self.question: TaskQuestion | None = None
        self._session = session
        self._view = view
        self._written = ""
        self._reason = ""
        self._asked: set[tuple[str, str]] = set()
        self._events = queue.SimpleQueue[TaskEvent | OperatorError]()
        threading.Thread(target=self._watch, daemon=True).start()

    def _watch(self) -> None:
        try:
            # This client survives a node restart.
            with connect(home=self._session.home.path) as node:
                for step in node.call(tasks.watch, self.task_id, pieces=True):
                    self._events.put(step.event)
        except OperatorError as failure:
            self._events.put(failure)

    def follow(self, cancelled: threading.Event) -> str:
        """Wait until the task finishes or asks a question, and return the ACP stop reason.

        Raises:
            OperatorError: the task failed, or the node remained unreachable.
        """
        self.question = None
        try:
            attendance = Attendance(self._session)
            while not cancelled.is_set():
                attendance.renew(self.task_id)
                try:
                    event = self._events.get(timeout=POLL_S)
                except queue.Empty:
                    self._explain(cancelled)
                    continue
                if isinstance(event, OperatorError):
                    raise event
                if event["task"] is not None:
                    return self._end(event["task"])
                self.question = self._show(event, cancelled)
                if self.question is not None:
                    return "end_turn"
            self._session.call(tasks.cancel, self.task_id)
            return "cancelled"
        finally:
            self._view.pause()

    def _show(self, event: TaskEvent, cancelled: threading.Event) -> TaskQuestion | None:
        """Show a task event in the editor. Return any question that needs a typed reply."""
        question = event["question"]
        if event["piece"]:
            self._written += event["piece"]
            self._view.write(event["piece"])
        elif question is None:
            if event["text"]:
                self._view.begin_step(event["text"])
        elif self._is_asking(question) and not self._took_permission(question, cancelled):
            self._view.write(("\n\n" if self._written else "") + question["text"])
            return None if cancelled.is_set() else question
        return None

    def _is_asking(self, question: TaskQuestion) -> bool:
        try:
            task: TaskInfo = self._session.call(tasks.get, self.task_id)
        except NoNode:
            return True
        return task["question"] == question

    def _took_permission(self, question: TaskQuestion, cancelled: threading.Event) -> bool:
        """If an agent's `question` asks for permission, let the user answer with editor buttons.

        Return False if the question still needs a typed reply.
        """
        match question["message"]["parts"]:
            case [{"metadata": {"permission": {"title": str(asked)}}}]:
                pass
            case _:
                return False
        choice = self._view.choose(
            asked,
            {"yes": "Yes", "always": "Always", "no": "No"},
            text=asked,
            is_open=lambda: not cancelled.is_set() and self._is_asking(question),
        )
        if not self._is_asking(question):
            return True
        if choice:
            self._session.call(tasks.reply, self.task_id, choice, question_id=question["id"])
        return bool(choice) or cancelled.is_set()

    def _end(self, task: TaskInfo) -> str:
        if task["state"] == TaskState.CANCELED:
            return "cancelled"
        if task["state"] != TaskState.COMPLETED:
            raise answers.failure_of(task)
        text = answers.text_of(self._session, task) or answers.data_of(self._session, task)
        self._view.write(tasks.rest_of(text, shown=self._written))
        files = [part for part in parts_of(task) if kind_of(part) == "raw"]
        for part in files:
            if part.get("filename") == PATCH:
                patch = self._session.node().download(task["id"], part)
                cut = "\n… see the file for the rest" if len(patch) > PATCH_BYTES_MAX else ""
                shown = patch[:PATCH_BYTES_MAX].decode(errors="replace") + cut
                self._view.write_code(shown, "diff")
        if files:
            self._view.write("\n\nThe answer has files. To save them:")
            saving = f"akshi-node task get {task['id'][:8]} --save DIR"
            self._view.write_code(diagnostics.with_home_options(saving), "sh")
        return "end_turn"

    def _explain(self, cancelled: threading.Event) -> None:
        """Prompt for pending approvals, or show what the task is waiting for."""
        try:
            task = self._session.call(tasks.get, self.task_id)
            waiting = requests_of(self._session, task)
            for request in waiting:
                if request.key not in self._asked:
                    self._asked.add(request.key)
                    self._offer(request, cancelled)
            reason = "" if waiting else task["why"]
        except NoNode:
            reason = "this node is not responding"
        if reason not in {"", self._reason}:
            self._view.begin_step(reason)
        self._reason = reason

    def _offer(self, request: ShownRequest, cancelled: threading.Event) -> None:
        """Ask about `request`, and offer to approve the other calls of its step with it."""
        sentence, lines = asking.describe(request.info)
        # An editor has only one "always" button, so offer no rule broader than the destination.
        rules = [] if request.info["is_cut"] else request.rules()
        rule = next((option for option in rules if option.kind in ("", "destination")), None)
        labels = {} if request.info["is_cut"] else {"yes": asking.button_label(request.info)}
        if rule is not None:
            labels["always"] = "Allow always"
            lines.append(revealed(f"always    writes into {rule.file}: {rule.after}", lines=True))
            lines += [f"          {rule.gives_up}"] if rule.gives_up else []
        labels["no"] = "Deny"
        if others := request.others_of_step():
            labels = {key: f"{label} (only the first)" for key, label in labels.items()}
            labels["all"] = f"Allow all {len(others) + 1}"
            for other in others:
                lines += ["", *asking.describe(other.info)[1]]
        choice = self._view.choose(
            sentence,
            labels,
            text="\n".join(lines),
            is_open=lambda: not cancelled.is_set() and request.is_open(),
        )
        why = ""
        try:
            if choice == "always" and rule is not None:
                request.allow_always(rule)
            elif choice == "all":
                why = approve_all([request, *others])
                self._asked.update(other.key for other in others if not other.is_open())
            elif choice:
                why = request.answer("approve" if choice == "yes" else "deny")
            elif request.is_open():
                self._view.begin_step(
                    f"still waiting for approval: akshi-node approvals show {request.id}"
                )
        except ControlError as refusal:
            why = str(refusal)
        if why:
            self._view.begin_step(f"your answer was not accepted: {why}")
            self._asked.discard(request.key)
