"""Resolve an agent's `edition` and assistant switches into named behaviors.

No other code in the node tests the edition. The guest has its own behaviors, which
sandbox/sdk/python/akshi_assistant/profile.py resolves.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Literal

Edition = Literal["0.7"]
# The boolean keys of [[agents]] that each set the profile's field of the same name.
SWITCHES: Final = (
    "tool_history",
    "hide_reasoning",
    "long_jobs",
    "grant_tools",
    "memory",
    "summarize",
    "show_steps",
    "shared_memory",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class AssistantProfile:
    """How the node treats an agent. The `SWITCHES` are described in docs/reference/runtime-toml.md.

    Attributes:
        hides_private_facts: `remember` and `forget` reveal nothing about private facts.
        accepts_text_calls: A tool call that the model wrote as text counts as a call.
        has_note_tools: The built-in assistant can write to its writable folders.
        has_quiet_watchers: A watcher stays quiet until its condition is met, even in its first run.
        exempts_documents_agents: The owner's documents agents get a rule that lets the agent ask
            them without approval.
        exempts_scheduled_urls: A scheduled run may read, without approval, the URLs that the owner
            typed when asking for the schedule.
        has_wide_note_exceptions: More writes to notes need no approval; see `is_wide` in
            `note_exceptions.py`.
    """

    tool_history: bool
    hide_reasoning: bool
    long_jobs: bool
    grant_tools: bool
    memory: bool
    summarize: bool
    show_steps: bool
    shared_memory: bool
    hides_private_facts: bool
    accepts_text_calls: bool
    has_note_tools: bool
    has_quiet_watchers: bool
    exempts_documents_agents: bool
    exempts_scheduled_urls: bool
    has_wide_note_exceptions: bool


def profile_of(
    edition: Edition | None, switches: Mapping[str, bool], *, is_own_python: bool
) -> AssistantProfile:
    """Return an agent's behaviors. An agent without an edition behaves as in release 0.6."""
    is_0_7 = edition == "0.7"
    return AssistantProfile(
        **switches,
        # Users' own agents had no memory in 0.6, so they have no older behavior to keep.
        hides_private_facts=is_0_7 or is_own_python,
        accepts_text_calls=is_0_7,
        has_note_tools=is_0_7,
        has_quiet_watchers=is_0_7,
        exempts_documents_agents=is_0_7,
        exempts_scheduled_urls=is_0_7,
        has_wide_note_exceptions=is_0_7,
    )
