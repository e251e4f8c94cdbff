"""The answers that a chat offers for an approval request."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.approvals.operations import ApprovalInfo, Decision


class ChatChoice(NamedTuple):
    """One answer to an approval request, with `label` on its button.

    Attributes:
        words: the typed replies that select it, in lower case. The first one appears in the
            instructions and in the button's callback data, so it must not contain a space.
        outcome: the text that the request's message shows after this answer.
        note: the note to attach to the vote. By default, the note names the channel.
        apply: called instead of casting the vote, with the request's reference ("NODE/ID") and the
            hash that was shown.
    """

    label: str
    words: tuple[str, ...]
    outcome: str
    decision: Decision = "approve"
    note: str = ""
    apply: Callable[[str, bytes], Awaitable[object]] | None = None


ALLOW: Final = ChatChoice(approvals.ALLOW_ONCE, ("yes", "y", "allow", "approve"), "Allowed once.")
DENY: Final = ChatChoice("Deny", ("no", "n", "deny"), "Denied.", decision="deny")


def allow_choice(label: str) -> ChatChoice:
    """Return the answer that approves a request, with `label` on its button."""
    return ALLOW if label == ALLOW.label else ALLOW._replace(label=label, outcome="Allowed.")


def fact_choices(info: ApprovalInfo) -> list[ChatChoice]:
    """Return the answers to a request to store a fact."""

    def choice(label: str, words: tuple[str, ...], outcome: str, *, is_private: bool) -> ChatChoice:
        note = approvals.fact_note(info, is_private=is_private)
        if not note:
            # Only a note changes whether the fact is private. A plain "yes" selects the choice
            # without one, so that it never turns a private fact into an ordinary one.
            words += ALLOW.words
        return ChatChoice(label, words, outcome, note=note)

    privately = ("private", "privately", "remember privately")
    return [
        choice("Remember", ("remember",), "Allowed as an ordinary fact.", is_private=False),
        choice("Remember privately", privately, "Allowed as a private fact.", is_private=True),
        DENY,
    ]


def fact_advice(info: ApprovalInfo, *, can_choose_kind: bool) -> str:
    """Explain whether approving would store a private fact. Return "" if that is not relevant.

    `can_choose_kind` says whether a request for a fact is offered with `fact_choices`.
    """
    if can_choose_kind:
        return approvals.FACT_KINDS if approvals.is_fact(info) else ""
    return "The fact will be private." if approvals.is_private_fact(info) else ""


def how_to_reply(choices: Sequence[ChatChoice]) -> str:
    """List the replies that select `choices`.

    >>> how_to_reply([ALLOW, DENY])
    '"yes" or "no"'
    """
    *first, last = (f'"{choice.words[0]}"' for choice in choices)
    return f"{', '.join(first)} or {last}"
