"""Compose a clean prompt, from the agent's configuration and the owner's own words.

The prompt must not depend on any data that the task has read, or on any choice that it has made.
`sandbox/assistant/rules/offers.py` explains why. The string constants below are sent to the model.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.inference.prompt import Message, Prompt, ToolDefinition
from sandbox.rules.labels import OfferPurpose

_ROLE: Final = (
    "You are a personal assistant. The app adds the lines in [brackets] to the user's messages."
)
_HIDDEN_ANSWER: Final = "[This answer is hidden.]"
_REQUEST: Final = (
    "[Your earlier answers and all files are hidden. {} Otherwise, or if you would have to guess "
    "what is hidden, answer NO.]"
)
_CONDITIONS: Final = {
    OfferPurpose.RESEARCH: (
        "If the last message needs the web, call research with one question that stands on its own."
    ),
    OfferPurpose.REMEMBER: (
        "If the last message states something to remember, call remember for each such fact."
    ),
}
_TOOLS: Final = {
    OfferPurpose.RESEARCH: ToolDefinition(
        OfferPurpose.RESEARCH.value,
        "Search the web and read pages. Any website may see the question, so leave out private "
        "details. Keep the URLs that the question is about.",
        {
            "type": "object",
            "properties": {"question": {"type": "string"}},
            "required": ["question"],
        },
    ),
    OfferPurpose.REMEMBER: ToolDefinition(
        OfferPurpose.REMEMBER.value,
        "Store one short fact or lasting preference of the user for later conversations.",
        {
            "type": "object",
            "properties": {
                "fact": {"type": "string"},
                "private": {"type": "boolean", "description": "only if the user says so"},
            },
            "required": ["fact"],
        },
    ),
}


@dataclass(frozen=True, slots=True)
class OwnWords:
    """What the owner typed in one turn, and what they said in their own voice notes."""

    typed: str
    spoken: str = ""

    def for_purpose(self, purpose: OfferPurpose) -> str:
        """Return the words that a prompt for `purpose` may contain."""
        # Speech may be misheard, which is harmless in a question but not in a lasting fact.
        if purpose is OfferPurpose.REMEMBER:
            return self.typed.strip()
        return (self.typed + self.spoken).strip()


def clean_prompt(
    agent: AgentSpec,
    purpose: OfferPurpose,
    turns: Sequence[OwnWords],
    facts: Sequence[str],
    time: str,
) -> Prompt | None:
    """Return the prompt for the last of `turns`, or None if the owner wrote nothing in it."""
    *earlier, last = (turn.for_purpose(purpose) for turn in turns)
    if not last:
        return None
    known = "".join(f"\n[You remember: {fact}]" for fact in facts)
    messages = [Message("system", f"{agent.instructions}\n\n{_ROLE}{known}".lstrip())]
    for words in filter(None, earlier):
        messages += (Message("user", words), Message("assistant", _HIDDEN_ANSWER))
    lines = (_REQUEST.format(_CONDITIONS[purpose]), time and f"[Current time: {time}]", last)
    messages.append(Message("user", "\n".join(filter(None, lines))))
    return Prompt(tuple(messages), agent.model or None, tools=(_TOOLS[purpose],))
