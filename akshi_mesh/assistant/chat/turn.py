"""Follow one chat task until it finishes or asks a question, showing output and wait reasons."""

import sys
import time
from collections.abc import Generator
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING, Final, cast

from akshi_mesh.api.errors import ControlError
from akshi_mesh.assistant.chat.approval_requests import (
    Attendance,
    ShownRequest,
    approve_all,
    requests_of,
)
from akshi_mesh.assistant.chat.confirmations import ConfirmationPrinter
from akshi_mesh.cli import answers, output
from akshi_mesh.cli.preview import answer_printer
from akshi_mesh.cli.session import Session
from akshi_mesh.cli.step_printer import StepPrinter
from akshi_mesh.client import NoNode
from akshi_mesh.client.connection import PATIENCE_S
from akshi_mesh.commands.approvals import asking
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.task.operations import TaskInfo, TaskState, TaskStep
from akshi_mesh.presentation import diagnostics, human

if TYPE_CHECKING:
    from akshi_mesh.assistant.chat.keyboard import Keyboard

POLL_S: Final = 0.7  # idle time before checking why the task is waiting
# After an approval, time for the other node to report that the task resumed.
ANSWERED_S: Final = 3.0
# By the answer to a request to store a fact.
_IS_PRIVATE: Final = {"r": False, "remember": False, "v": True, "remember privately": True}


class ChatTurn:
    """Follows one task in a terminal chat, showing its output and its approval requests.

    Partial output is streamed only if stdout is a terminal, because the final result may differ
    from what was streamed.
    """

    def __init__(
        self,
        session: Session,
        keyboard: Keyboard | None,
        task: TaskInfo,
        confirmations: ConfirmationPrinter,
    ) -> None:
        self.task = task
        self._confirmations = confirmations
        self._session = session
        self._keyboard = keyboard
        self._has_preview = sys.stdout.isatty() and not session.as_json
        self._printer = answer_printer()
        self._written = ""  # all streamed text, including any from before a question
        self._reason = ""
        self._attendance = Attendance(session)
        self._asked: set[tuple[str, str]] = set()  # the keys of approval requests already shown
        self._answered_s = -ANSWERED_S
        self._status = ExitStack()  # the status line that shows the elapsed time
        self._show_status: output.Advance | None = None
        self._steps = StepPrinter(session, self._clear_line)

    def follow(self) -> None:
        """Show a task's progress until it ends or asks a question, then print its response.

        Raises:
            EOFError: the user pressed Ctrl-D at an approval prompt.
        """
        self._printer = answer_printer()
        began_s = answered_s = time.monotonic()
        try:
            while True:
                try:
                    if self._step(began_s):
                        break
                    answered_s = time.monotonic()
                except NoNode:
                    if self._keyboard is None and time.monotonic() - answered_s > PATIENCE_S:
                        raise
                    self._show_reason(
                        "waiting: this node is not responding", hint="akshi-node run --detach"
                    )
                    time.sleep(POLL_S)
            self._print_answer()
        finally:
            self._clear_line()

    def skip_written(self) -> None:
        """Skip the output that the agent has streamed so far."""
        written = self._session.call(tasks.wait, self.task["id"], wait_s=0.0, shown=0)
        self._written = written["piece"]
        self._steps.skip(written)

    def _step(self, began_s: float) -> bool:
        """Show new output. Return True if the task has finished or asked a question."""
        if self._keyboard is not None:
            self._attendance.renew(self.task["id"])
        has_written = self._show_written(POLL_S)
        if self.task["final"] or self.task["question"]:
            return True
        if not has_written:
            self._confirm_if_due(will_block=False)
            self._explain(time.monotonic() - began_s)
        return False

    def _confirm_if_due(self, *, will_block: bool) -> None:
        if self._confirmations.is_due(self.task["id"], will_block=will_block):
            self._clear_line()
            self._confirmations.show(self.task["id"])

    def _show_written(self, wait_s: float) -> bool:
        """Poll the task and print newly streamed text. Return whether there was any."""
        shown = len(self._written) if self._has_preview else None
        task = self._session.call(tasks.wait, self.task["id"], wait_s=wait_s, shown=shown)
        piece = task.pop("piece", "")
        self.task = task
        if not self._session.as_json:
            self._steps.show(task)
        if piece:
            self._end_status()
            self._written += piece
            self._printer.write(piece)
        return bool(piece)

    def _print_answer(self) -> None:
        self._end_status()
        task = self.task
        if self._session.as_json:
            output.print_json(task)
        elif task["question"] or task["state"] == TaskState.COMPLETED:
            if self._printer.shown:
                text = answers.text_of(self._session, task) or answers.data_of(self._session, task)
                shown = (self._printer.shown, self._written)
                self._printer.write(
                    min((tasks.rest_of(text, shown=seen) for seen in shown), key=len)
                )
            else:
                answers.print_text_or_data(self._session, task)

    def _explain(self, waited_s: float) -> None:
        """Prompt for pending approvals, or show what the task is waiting for."""
        if waiting := requests_of(self._session, self.task):
            self._show_written(0.0)  # output since the last poll may explain the request
            for request in waiting:
                self._offer(request)
        elif time.monotonic() < self._answered_s + ANSWERED_S:
            pass
        elif self.task["why"]:
            prefix = "" if self.task.get("wait_reason") else "waiting: "
            self._show_reason(prefix + self.task["why"], hint=self.task["hint"])
        elif not self._steps.has_steps and (progress := self._progress()):
            self._show_reason(f"{self.task['agent']}: {progress}")
        if self._has_preview and not self._printer.shown:
            if self._show_status is None:
                status = output.progress(f"{self.task['agent']} is working")
                self._show_status = self._status.enter_context(status)
            self._show_status(f"{human.duration(max(1, waited_s))}; Ctrl-C cancels")

    def _progress(self) -> str:
        steps = self._session.call(tasks.watch, self.task["id"])
        with closing(cast("Generator[TaskStep]", steps)):
            step = next(steps, None)
        return "" if step is None or step.event["question"] else step.event["text"]

    def _show_reason(self, reason: str, *, hint: str = "") -> None:
        if reason != self._reason:
            self._reason = reason
            self._clear_line()
            output.note(reason)
            if hint:
                output.hint(hint)

    def _clear_line(self) -> None:
        self._end_status()
        self._printer.end_line()

    def _end_status(self) -> None:
        self._status.close()
        self._show_status = None

    # --- approvals --------------------------------------------------------------------------------

    def _offer(self, request: ShownRequest) -> None:
        """Show an approval request and prompt for a decision. Piped input can never approve.

        The other calls of its step are shown and offered with it.
        """
        if request.key in self._asked:
            return
        self._asked.add(request.key)
        info = request.info
        if self._keyboard is None:
            hint = f"akshi-node approvals show {request.id}"
            self._show_reason(f"waiting: approval request {info['id']} needs an answer", hint=hint)
            return
        self._confirm_if_due(will_block=True)
        self._clear_line()
        self._attendance.renew(info["task_id"])  # the request may belong to a subtask
        step = [request, *request.others_of_step()]
        for member in step:
            asking.print_request(member.info)
        yes = ""
        if not info["is_cut"]:  # a truncated request can only be denied
            button = asking.button_label(info)
            meaning = "once" if button == approvals.ALLOW_ONCE else f"({button.lower()})"
            yes = f"[y]es {meaning}, "
            yes += "[a]lways, " if request.rules() else ""
        if len(step) > 1:  # "y" has always answered one request
            yes = f"[e]verything above ({len(step)} requests), or only the first: {yes}"
        if approvals.is_fact(info):
            output.note(approvals.FACT_KINDS)
            yes = "[r]emember, remember pri[v]ately, "
        choices = f"allow it? {yes}[n]o (optionally with a reason): "
        while request.is_open():
            typed = self._keyboard.ask(choices, is_open=request.is_open)
            if typed is None:
                raise EOFError
            try:
                if len(step) > 1 and typed.lower() in {"e", "everything"}:
                    if why := approve_all(step):
                        diagnostics.error(why)
                    self._asked.update(member.key for member in step if not member.is_open())
                    if not request.is_open():
                        self._answered_s = time.monotonic()
                        return
                elif self._answer(request, typed, self._keyboard):
                    self._answered_s = time.monotonic()
                    return
            except ControlError as refusal:
                diagnostics.error(str(refusal))
        output.note(f"{info['id']} is no longer pending")

    def _answer(self, request: ShownRequest, typed: str, keyboard: Keyboard) -> bool:
        """Answer an approval request with the user's input: "yes", "always" or "no [REASON]".

        Return False if no answer was accepted, so that the user must be asked again.
        """
        word, _, note = typed.partition(" ")
        word = word.lower().rstrip(",:")
        if typed.lower() in {"a", "always"}:
            rules = self._session.call(approvals.choices, request.id)
            if (rule := asking.choose_rule(rules, keyboard.ask)) is None:
                return False
            request.allow_always(rule)
            return True
        if typed.lower() in _IS_PRIVATE and approvals.is_fact(request.info):
            note = approvals.fact_note(request.info, is_private=_IS_PRIVATE[typed.lower()])
        elif typed.lower() not in {"y", "yes"} and word not in {"n", "no"}:
            return False
        if why := request.answer("deny" if word in {"n", "no"} else "approve", note):
            diagnostics.error(why)
        return not why
