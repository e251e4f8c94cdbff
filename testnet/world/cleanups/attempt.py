"""A simulated agent whose script ends with `except Cancelled`. Mirrors `sandbox.agents.cleanup`."""

import json
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from sandbox.agents.cleanup import FINISH_S, NO_CLEANUP, NOTICE
from sandbox.capabilities.a2a import SendTask, WaitForTasks
from sandbox.capabilities.conversation import AskSender
from sandbox.capabilities.http_fetch import Fetch
from sandbox.errors import Fault, FaultCode, PortRefused
from sync.tasks.events import StartAttempt
from sync.tasks.messages import Cancelled, Completed, Failed, Outcome, text_parts
from sync.tasks.parked import NEVER_MS
from sync.tasks.pauses import BROKEN, PauseError
from testnet.world.attempt import SimulatedAttempt
from testnet.world.guest import STUB, Guest, GuestStep, Job, guest, request, text_of

if TYPE_CHECKING:
    from testnet.world.process import Process

UNDO: Final = "undo"
BUG: Final = Failed("guest-error", "KeyError: 'iban'")


def undo_job(label: str) -> Job:
    """Return the subtask that the cleanup of the job `label` sends, and does not wait for."""
    return Job(f"{label}.{UNDO}", (GuestStep("fetch"),))


class CleaningAttempt(SimulatedAttempt):
    """Runs its script until a call is refused for a cancellation, and then undoes its work."""

    def __init__(self, process: Process, started: StartAttempt) -> None:
        super().__init__(process, started)
        self._cleanups = process.mesh.tasks.cleanups
        self._has_raised = False
        self._guest = self._with_cleanup(text_of(started.message))

    @property
    def is_due(self) -> bool:
        return self.run.id in self._cleanups.due()

    def _with_cleanup(self, text: str) -> Guest:
        script = guest(text)
        target = ""
        try:
            name, arguments = next(script)
            while True:
                answer = yield name, arguments
                if isinstance(answer, Fault) and answer.why == NO_CLEANUP:
                    return Cancelled()
                if isinstance(answer, Fault) and answer.why == self._notice:
                    break
                if name == SendTask.name and "/" in str(arguments[0]):  # otherwise, it is a reply
                    target = str(arguments[0])
                name, arguments = script.send(answer)
        except StopIteration as end:
            outcome: Outcome = end.value
            return outcome
        self._has_raised = True
        yield Fetch.name, request(f"{STUB}/{self.label}/{UNDO}", "POST")
        if target:
            yield SendTask.name, (target, text_parts(json.dumps(undo_job(self.label).to_json())))
        return Completed(text_parts(""))

    @property
    def _notice(self) -> str:
        return NOTICE.format(self._request.number)

    def _refusal(self) -> str | None:
        if self._request.function not in (Fetch, SendTask, WaitForTasks, AskSender):
            return None
        if self.is_cancelled:
            return NO_CLEANUP
        return self._notice if self.is_due and not self._has_raised else None

    def step(self) -> None:
        if self.is_due:
            self.run = replace(self.run, expires_ms=self._cleanups.due()[self.run.id])
        super().step()

    def poll(self, *, is_late: bool) -> bool:
        if (why := self._refusal()) is None:
            return super().poll(is_late=is_late)
        self._wait = self.waits_until_s = None
        self._play(None, PortRefused(FaultCode.CANCELLED, why))
        return True

    def _ask(self, question: AskSender) -> None:
        super()._ask(question)
        assert self.waits_until_s is not None, "it waits for the reply"
        self.waits_until_s += 2 * FINISH_S  # so that the task engine notices an expiry first

    def judged(self, outcome: Outcome) -> Outcome:
        """Return the task's outcome, and note it if no cleanup is left."""
        if not self.is_due:
            return outcome
        if isinstance(outcome, Completed) and not self._has_raised:
            return Cancelled() if self._cleanups.has_lost_subtask(self.run.id) else outcome
        self._cleanups.note_cleaned_up(self.run.id)
        return Cancelled() if self._has_raised else outcome

    @property
    def may_pause(self) -> bool:
        process = self._process
        is_over = self.is_cancelled or self.run.expires_ms <= process.now().wall_ms
        return not (is_over or process.tables.running.has_unknown_call(self.run.id))

    def pause(self) -> None:
        """Store the log and then the pause, as `Pausing` and `PauseAdapter` do."""
        tables = self._process.tables
        with self._memory.storing([]):
            pass
        with self._process.mesh.transaction():
            tables.pauses.keep_error(self.run.id, PauseError(BUG.why, BUG))
            tables.received.park(self.run.id, keys=(), until_ms=NEVER_MS, why="its owner")
            tables.running.hold(self.run.id, BROKEN)
