"""Remove secrets and source code from a task's outcome, before the node signs and stores it."""

import json
import re
from collections.abc import Callable
from dataclasses import replace
from typing import Protocol

from sync.tasks import messages
from sync.tasks.receiver import sendable

WITHHELD = "[redacted]: the result contains a secret, and is too long or malformed without it"
# The first line of a Python traceback frame. An exception group draws a margin to its left.
_FRAME = re.compile(r'(?P<margin>[ |]{0,40})  File "')
# A JSON string. The end is optional, so that an unclosed one is scanned only once.
_JSON_STRING = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"?')
NESTING_MAX = 8  # levels of JSON inside JSON that are decoded


class SecretRedactor(Protocol):
    """Redacts secrets from text, with separate rules for the node's owner and for other readers."""

    def cleaned(self, text: str) -> str: ...

    def cleaned_for_others(self, text: str) -> str: ...


def without_secrets(
    outcome: messages.Outcome, secrets: SecretRedactor, *, is_from_owner: bool
) -> messages.Outcome:
    """Redact secrets from a task's `outcome`, so that it can be signed and stored.

    If the node's owner sent the task, the owner's redaction rules apply, and source lines are kept
    in tracebacks.

    Redaction can make a result too long or malformed, which `sendable` turns into a failure. The
    agent can observe whether its task completed, and could use that to confirm a guessed secret.
    The task's state is therefore always decided by the rules for other senders.
    """
    if not is_from_owner and isinstance(outcome, messages.Failed):
        outcome = replace(outcome, why=_without_source(outcome.why))
    for_others = _redacted(outcome, secrets.cleaned_for_others)
    sendable_to_others = sendable(for_others)
    if not is_from_owner:
        return sendable_to_others
    for_owner = _redacted(outcome, secrets.cleaned)
    if for_owner == for_others:  # the usual case, which need not be validated twice
        return sendable_to_others
    sendable_to_owner = sendable(for_owner)
    if type(sendable_to_owner) is type(sendable_to_others):
        return sendable_to_owner
    # The two redactions disagree on whether the task completed, so keep the state that others get.
    if isinstance(sendable_to_others, messages.Completed):
        return messages.Completed(messages.text_parts(WITHHELD))
    return sendable(_redacted(sendable_to_others, secrets.cleaned))


def _without_source(traceback: str) -> str:
    """Strip the source lines, which are indented under each frame, from `traceback`."""
    kept = []
    source_indent = None  # set while the last kept line is a frame
    for line in traceback.split("\n"):
        if source_indent and line.startswith(source_indent):
            continue
        kept.append(line)
        frame = _FRAME.match(line)
        source_indent = frame["margin"] + "    " if frame else None
    return "\n".join(kept)


def _redacted(outcome: messages.Outcome, redact: Callable[[str], str]) -> messages.Outcome:
    match outcome:
        case messages.Completed(parts):
            return messages.Completed(_redact_nested(parts, redact))
        case messages.Failed(_, why):
            return replace(outcome, why=_redact_nested(why, redact))
        case _:
            return outcome


def _redact_nested(text: str, redact: Callable[[str], str], depth: int = NESTING_MAX) -> str:
    """Redact `text`, starting with the innermost JSON strings in it.

    Each level escapes a secret's quotation marks again. A search of the outer text alone would miss
    the secret, or replace half of an escape and leave invalid JSON.
    """

    def redact_string(found: re.Match[str]) -> str:
        if "\\" not in found[0]:
            return found[0]
        try:
            inner = json.loads(found[0])
            inner.encode()  # refuses half of a surrogate pair
        except ValueError:
            return found[0]
        shown = _redact_nested(inner, redact, depth - 1)
        return found[0] if shown == inner else json.dumps(shown, ensure_ascii=False)

    return redact(_JSON_STRING.sub(redact_string, text) if depth and "\\" in text else text)
