"""Name the kinds of sources in a data flow label, for approval requests and confirmations."""

from collections.abc import Sequence
from typing import Final

from sandbox.rules.labels import MEMORY, SCHEDULES, SPEECH, THE_WEB

KINDS_MAX: Final = 3  # kinds of sources in a sentence
_OTHER_KIND: Final = "other sources"
_KINDS: Final = {
    "agent": "another agent's answer",
    "attachment": "a forwarded message or file",
    "client": "a client's message",
    "conversations": "earlier conversations",
    "database": "its database",
    "files": "your files",
    "history": "earlier messages",
    "journal": "a journal",
    "location": "your location",
    "mcp": "a tool's results",
    "peer": "another node's message",
    MEMORY: "your private facts",
    SCHEDULES: "your reminders",
    SPEECH: "a voice note",
    THE_WEB: "web pages",
}
# For confirmations, which are far more frequent than approval requests.
_BRIEF_KINDS: Final = _KINDS | {"attachment": "an attachment", "conversations": "past chats"}


def kinds_of(sources: Sequence[str], *, is_private: bool, is_brief: bool = False) -> list[str]:
    """Name each source's kind in the owner's terms. No name that an agent could choose appears."""
    names = _BRIEF_KINDS if is_brief else _KINDS
    kinds = []
    for source in sources:
        kind = source.partition(":")[0]
        if kind == "files" and source.lower().endswith("notes"):
            kinds.append("your notes")
        elif kind in ("http", "https"):
            kinds.append("a server's private data" if is_private else _KINDS[THE_WEB])
        else:
            kinds.append(names.get(kind, _OTHER_KIND))
    return kinds


def join_kinds(kinds: Sequence[str], conjunction: str) -> str:
    names = sorted(set(kinds), key=lambda name: (name == _OTHER_KIND, kinds.index(name)))
    if len(names) > KINDS_MAX + 1:
        names[KINDS_MAX:] = [_OTHER_KIND]
    *first, last = names or [_OTHER_KIND]
    comma = "," if any(" or " in name for name in names) else ""
    return f"{', '.join(first)}{comma} {conjunction} {last}" if first else last
