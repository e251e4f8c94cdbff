"""Fail a coding agent's task if its last model request failed, even if the agent reports success.

Some agents print the error as if it were model output, and end their turn normally.
"""

from dataclasses import dataclass, replace
from typing import Final

from sandbox.errors import FaultCode
from sandbox.formats.original import ModelApi
from sandbox.hostcall import GuestReturned
from sandbox.models.protocol import CUT_OFF, Answer, ModelRefusal
from sandbox.models.provider_refusals import TOO_LONG

KEPT: Final = "its files are kept, and the next message of the conversation goes on"
_CUT: Final = "the answer of model {} was cut off before its end"
_WINDOW: Final = (
    "give the model a context window of 32,768 tokens or more, and set that as `context_tokens` "
    "in its route"
)


@dataclass(slots=True)
class LastPrompt:
    """The outcome of a task's latest model request. `why` is empty after a success."""

    why: str = ""
    is_invalid: bool = False  # the same prompt would be refused again

    def answered(self, api: ModelApi, answer: Answer) -> None:
        """Record a model response.

        In the Responses API, a truncated response counts as a failure.
        """
        is_cut = answer["finish"] in CUT_OFF or answer.get("passed", {}).get("incomplete_details")
        self.why = _CUT.format(answer["model"]) if is_cut and api == "responses" else ""
        self.is_invalid = False

    def refused(self, refusal: ModelRefusal) -> None:
        self.why = refusal.why.removeprefix("akshi: ")
        self.is_invalid = refusal.code == FaultCode.INVALID
        if refusal.provider and refusal.provider.code == TOO_LONG:
            self.why += f"; {_WINDOW}"

    def judged(self, outcome: GuestReturned) -> GuestReturned:
        """Return the agent's `outcome`, changed to a failure if its last model request failed."""
        if not self.why:
            return outcome
        return replace(outcome, ok=False, text=f"AgentFailed: {self.why}; {KEPT}")
