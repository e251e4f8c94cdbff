"""Build the lines that precede each of the user's messages: its time, and newly stored facts.

A model server must reprocess a prompt from its first changed byte, which can take a small model a
minute. So the system prompt never changes, and each earlier message keeps its original preamble.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from akshi_assistant.history import Turn
from akshi_assistant.node import Reporter, ask_node

# This paragraph of the system prompt explains the preambles to the model.
RULES = (
    "The app adds the lines in [brackets] before the user's messages. Use them, but never repeat "
    "them."
)
_UNKNOWN_TIME = (0, "")  # before every fact, so the facts go to a later message


@dataclass(frozen=True)
class Fact:
    """Something that the assistant remembers about the user, and when it was stored."""

    text: str
    at_ms: int


class Preambles:
    """The preambles of one task's prompts.

    The constructor asks the node for the times of the messages and, with `has_facts`, for the facts
    that are not private. Whatever the node cannot supply is left out of the preambles.
    """

    def __init__(self, reporter: Reporter, *, has_facts: bool) -> None:
        # Maps a message's number, or "current", to its time in milliseconds and as text.
        self._times = ask_node("message-times", "") or {}
        facts = ask_node("ordinary-facts", "", purpose="read the memory") if has_facts else []
        if facts is None:
            reporter.tell("The memory could not be read, so the model answers without it.")
        self._facts = [Fact(**fact) for fact in facts or ()]

    def before(self, turns: Sequence[Turn]) -> list[str]:
        """Return one preamble for each of `turns`, followed by one for the current request.

        Each fact appears once, with the first message that was sent after it was stored.
        """
        facts = list(self._facts)
        preambles = []
        for turn in turns:
            at_ms, time = self._times.get(str(turn.first_number), _UNKNOWN_TIME)
            preambles.append(_preamble([fact for fact in facts if fact.at_ms <= at_ms], time))
            facts = [fact for fact in facts if fact.at_ms > at_ms]
        _, time = self._times.get("current", _UNKNOWN_TIME)
        return [*preambles, _preamble(facts, time)]


def _preamble(facts: Sequence[Fact], time: str) -> str:
    lines = [f"[You remember: {fact.text}]\n" for fact in facts]
    if time:
        lines.append(f"[Current time: {time}]\n")
    return "".join(lines)
