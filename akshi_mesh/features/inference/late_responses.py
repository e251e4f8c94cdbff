"""Read a paid response to its end after its task has ended, and charge its real cost.

A provider reports its token counts last, so an aborted response is charged the whole reservation.
The task's result must not wait for a response that its agent no longer wants, either. A paid prompt
therefore runs in this service's nursery. If the agent leaves, its host call ends at once with an
unknown outcome, which keeps the reservation counted until the response gives the real cost.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn, Protocol

import structlog
import trio

from sandbox.capabilities.base import AGENT_LEFT
from sandbox.capabilities.inference.answer import ModelAnswer
from sandbox.capabilities.inference.ask_model import ResponseInterrupted, on_late_cost, on_text
from sandbox.errors import ActFailed, FaultCode, PortRefused
from sandbox.rules.budget import Money

log = structlog.get_logger()


class PromptSender(Protocol):
    async def __call__(self, *, on_left: Callable[[], None] | None) -> ModelAnswer:
        """Send a prompt, and call `on_left` once its response has lost its reader."""


class LateResponses:
    """Hosts paid prompts. Each route's concurrency and timeouts bound those without a task."""

    def __init__(self) -> None:
        self._nursery: trio.Nursery | None = None

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        try:
            async with trio.open_nursery() as self._nursery:
                task_status.started()
                await trio.sleep_forever()
        finally:
            self._nursery = None
        raise AssertionError("it runs until it is cancelled")

    async def answer(self, ask: PromptSender, ceiling: Money | None) -> ModelAnswer:
        """Return the result of `ask`, or raise ActFailed as soon as it has lost its reader."""
        settle = on_late_cost.get()
        if settle is None or ceiling is None or self._nursery is None:
            return await ask(on_left=None)
        prompt = _HostedPrompt(ask, settle, Money(0, ceiling.currency))
        self._nursery.start_soon(prompt.run)
        try:
            await prompt.is_over.wait()
        except BaseException:
            prompt.scope.cancel()
            raise
        if isinstance(prompt.result, Exception):
            raise prompt.result
        return prompt.result


class _HostedPrompt:
    def __init__(self, ask: PromptSender, settle: Callable[[Money], None], nothing: Money) -> None:
        self.scope = trio.CancelScope()
        self.is_over = trio.Event()  # for the host call
        self.result: ModelAnswer | Exception = ActFailed(
            FaultCode.UNKNOWN, f"the call was cut off: {AGENT_LEFT}"
        )
        self._ask = ask
        self._settle = settle
        self._nothing = nothing

    async def run(self) -> None:
        if (listener := on_text.get()) is not None:
            on_text.set(lambda text: None if self.is_over.is_set() else listener(text))
        try:
            with self.scope:
                try:
                    self._finish(await self._ask(on_left=self.is_over.set))
                except Exception as failure:  # re-raised in the host call, so the node survives
                    self._finish(failure)
        finally:
            self.is_over.set()

    def _finish(self, result: ModelAnswer | Exception) -> None:
        if not self.is_over.is_set():
            self.result = result
        elif (cost := self._cost_of(result)) is not None:
            with suppress(PortRefused):  # on a full disk, the reservation stays counted
                self._settle(cost)

    def _cost_of(self, result: ModelAnswer | Exception) -> Money | None:
        if isinstance(result, ModelAnswer):
            return result.cost
        if isinstance(result, ResponseInterrupted):
            return result.estimate
        if isinstance(result, PortRefused):
            return None if result.code is FaultCode.UNKNOWN else self._nothing
        log.error("agent.call_broke", error=type(result).__name__, call="inference.prompt")
        return None
