"""Fail the task of a coding agent if its last prompt got no answer, whatever the agent says.

Some agents print a refusal as if the model had said it, and end their turn as usual.
"""

from dataclasses import dataclass, replace
from typing import Final

from sandbox.formats.original import ModelApi
from sandbox.hostcall import GuestReturned
from sandbox.models.protocol import CUT_OFF, Answer, ModelRefusal

KEPT: Final = "its files are kept, and the next message of the conversation goes on"
_CUT: Final = "the answer of model {} was cut off before its end"


@dataclass(slots=True)
class LastPrompt:
    """Remembers how the latest prompt of one task has ended; `why` is empty after an answer."""

    why: str = ""

    def answered(self, api: ModelApi, answer: Answer) -> None:
        """Note an answer. In the Responses API, one that is cut off is no success."""
        is_cut = answer["finish"] in CUT_OFF or answer.get("passed", {}).get("incomplete_details")
        self.why = _CUT.format(answer["model"]) if is_cut and api == "responses" else ""

    def refused(self, refusal: ModelRefusal) -> None:
        self.why = refusal.why.removeprefix("akshi: ")

    def judged(self, outcome: GuestReturned) -> GuestReturned:
        """Return the outcome of the task, for the one that its program reports."""
        if not self.why:
            return outcome
        return replace(outcome, ok=False, text=f"AgentFailed: {self.why}; {KEPT}")
