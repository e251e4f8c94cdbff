"""Fail the task of a coding agent if its last prompt got no answer, whatever the agent says.

Some agents print a refusal as if the model had said it, and end their turn as usual.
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
    "give the model a context window of 32,768 tokens or more,"
    " and write it as `context_tokens` into its route"
)


@dataclass(slots=True)
class LastPrompt:
    """Remembers how the latest prompt of one task has ended; `why` is empty after an answer."""

    why: str = ""
    is_invalid: bool = False  # the same prompt would be refused again

    def answered(self, api: ModelApi, answer: Answer) -> None:
        """Note an answer. In the Responses API, one that is cut off is no success."""
        is_cut = answer["finish"] in CUT_OFF or answer.get("passed", {}).get("incomplete_details")
        self.why = _CUT.format(answer["model"]) if is_cut and api == "responses" else ""
        self.is_invalid = False

    def refused(self, refusal: ModelRefusal) -> None:
        self.why = refusal.why.removeprefix("akshi: ")
        self.is_invalid = refusal.code == FaultCode.INVALID
        if refusal.provider and refusal.provider.code == TOO_LONG:
            self.why += f"; {_WINDOW}"

    def judged(self, outcome: GuestReturned) -> GuestReturned:
        """Return the outcome of the task, for the one that its program reports."""
        if not self.why:
            return outcome
        return replace(outcome, ok=False, text=f"AgentFailed: {self.why}; {KEPT}")
