"""Resolve an assistant's `edition` into named behaviors. No other guest code tests the edition.

The node does the same for its own behaviors in sandbox/rules/assistant_profile.py.
"""

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True)
class Profile:
    """How an assistant behaves. The defaults are the behavior of release 0.6.

    Attributes:
        has_fixed_prompt: The system prompt is the same for every task, so that servers can cache
            it. The time and the remembered facts precede the user's messages instead.
        has_legacy_tools: The tools for files, the web and schedules are those in
            `tools/release_0_6.py`.
        has_note_tools: A grant for a writable folder adds the tools in `tools/notes.py`.
        has_memory_tools: Memory access adds the tools in `tools/memory.py` and `tools/recall.py`.
        orders_actions: A tool call that takes an action never overlaps another call.
        asks_for_retry: After a call with invalid arguments, the model is told to correct it.
        names_tools: After an empty reply, the model is told the names of its tools.
        orders_parameters: The model sees a tool's parameters in the order of their declaration.
        marks_new_jobs: While an agent waits for a reply, `ask_agent` has `is_new_job`.
        max_empty_replies: The number of empty replies that ends a run, or None for no limit.
    """

    has_fixed_prompt: bool = False
    has_legacy_tools: bool = True
    has_note_tools: bool = False
    has_memory_tools: bool = False
    orders_actions: bool = False
    asks_for_retry: bool = False
    names_tools: bool = False
    orders_parameters: bool = False
    marks_new_jobs: bool = False
    max_empty_replies: int | None = None


DEFAULT = Profile()
_EDITION_0_7 = Profile(
    has_fixed_prompt=True,
    has_legacy_tools=False,
    has_note_tools=True,
    has_memory_tools=True,
    orders_actions=True,
    asks_for_retry=True,
    names_tools=True,
    orders_parameters=True,
    marks_new_jobs=True,
    max_empty_replies=2,  # a model that ignores one reminder ignores the later ones too
)


def profile_of(edition: str | None) -> Profile:
    """Return the behaviors of `edition`. Raises ValueError if this SDK does not have it."""
    if edition not in (None, "0.7"):
        raise ValueError(f'unknown edition {edition!r}; expected "0.7" or None')
    return _EDITION_0_7 if edition else DEFAULT
