"""Mark a prompt for the cache of Anthropic. Other providers cache without being asked.

A mark costs a quarter more for what it writes, so only a prompt that will be repeated gets one.

Source: Claude's documentation on prompt caching.
"""

from typing import Any, Final

from sandbox.capabilities.inference import Prompt, Table

MARK: Final = "cache_control"
INSTRUCTIONS_CHARS_MIN: Final = 4_096  # about 1,024 tokens; nothing shorter is cached
_EPHEMERAL: Final = {MARK: {"type": "ephemeral"}}


def is_worth_marks(prompt: Prompt) -> bool:
    """Return True if the next prompt is likely to begin as this one does."""
    first = prompt.messages[0] if prompt.messages else None
    is_instructed = first and first.role == "system" and len(first.content) > INSTRUCTIONS_CHARS_MIN
    return bool(is_instructed) or _goes_on(prompt)


def with_marks(body: Table, prompt: Prompt) -> Table:
    """Return `body` with marks behind its instructions, and behind its last two questions.

    The provider looks only 20 blocks back, so the mark of the last request is set again.
    """
    marked = dict(body)
    if body.get("system"):
        marked["system"] = _marked(body["system"])
    if _goes_on(prompt):
        turns = marked["messages"] = list(body["messages"])
        for at in [at for at, turn in enumerate(turns) if turn["role"] == "user"][-2:]:
            turns[at] = {**turns[at], "content": _marked(turns[at]["content"])}
    return marked


def _goes_on(prompt: Prompt) -> bool:
    return bool(prompt.tools) or any(one.role == "assistant" for one in prompt.messages)


def _marked(content: Any) -> list[Table]:
    blocks = [{"type": "text", "text": content}] if isinstance(content, str) else content
    return [*blocks[:-1], *(last | _EPHEMERAL for last in blocks[-1:])]
