"""Remove secrets and source code from a task's outcome, before the node signs and stores it."""

import re
from collections.abc import Callable
from dataclasses import replace
from typing import Protocol

from sync.tasks import messages
from sync.tasks.receiver import sendable

WITHHELD = "[redacted]: the result contains a secret, and is too long or malformed without it"
# The first line of a Python traceback frame. In an exception group, it has a margin.
_FRAME = re.compile(r'([ |]{0,40})  File "')


class SecretCleaner(Protocol):
    """Redacts secrets from text, with separate rules for the node's owner and for other readers."""

    def cleaned(self, text: str) -> str: ...

    def cleaned_for_others(self, text: str) -> str: ...


def without_secrets(
    outcome: messages.Outcome, secrets: SecretCleaner, *, is_owners: bool
) -> messages.Outcome:
    """Redact secrets from a task's `outcome`, so that it can be signed and stored.

    `is_owners` means that the node's owner sent the task. The owner's redaction rules then apply,
    and source lines are kept in tracebacks. Whether the task counts as completed is always decided
    by the rules for other senders. The agent can observe that state, and could otherwise use it to
    confirm a guessed secret.
    """
    if not is_owners and isinstance(outcome, messages.Failed):
        outcome = replace(outcome, why=_without_source(outcome.why))
    for_others = _cleaned(outcome, secrets.cleaned_for_others)
    decided = sendable(for_others)
    if not is_owners:
        return decided
    for_owner = _cleaned(outcome, secrets.cleaned)
    if for_owner == for_others:
        return decided
    shown = sendable(for_owner)
    if type(shown) is type(decided):
        return shown
    # The two redactions disagree on whether the task completed, so keep the state of `decided`.
    if isinstance(decided, messages.Completed):
        return messages.Completed(messages.text_parts(WITHHELD))
    return sendable(_cleaned(decided, secrets.cleaned))


def _without_source(traceback: str) -> str:
    """Strip the source lines, which are indented under each frame, from `traceback`."""
    kept = []
    margin = None  # the indentation of source lines, while the last kept line is a frame
    for line in traceback.split("\n"):
        if margin is None or not line.startswith(margin):
            kept.append(line)
            frame = _FRAME.match(line)
            margin = frame and frame[1] + 4 * " "
    return "\n".join(kept)


def _cleaned(outcome: messages.Outcome, cleaned: Callable[[str], str]) -> messages.Outcome:
    match outcome:
        case messages.Completed(parts):
            return messages.Completed(cleaned(parts))
        case messages.Failed(_, why):
            return replace(outcome, why=cleaned(why))
        case _:
            return outcome
