"""Read and write the origin of a message part, which determines the part's data flow label.

A file normally gets the label `attachment`. The owner's node can state a more precise origin:

    "metadata": {"akshi": {"origin": "owner"}}

An origin is `owner`, `location`, `voice`, or the ID of a task or post. Spec: docs/spec/labels.md.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

OWNER: Final = "owner"
VOICE: Final = "voice"  # the transcript of the owner's own voice note
VOICE_NOTE: Final = "voice-note.txt"  # the file name of that transcript
UNTYPED: Final = {"akshi": {"typed": False}}  # the metadata of text that the user did not type
_FILE_KEYS: Final = frozenset({"raw", "url", "filename"})


def with_origin(part: dict[str, Any], origin: str) -> dict[str, Any]:
    """Return `part` with its origin, or unchanged if `origin` is empty."""
    return part | {"metadata": {"akshi": {"origin": origin}}} if origin else part


def origin_of(part: Mapping[str, Any]) -> str:
    """Return the origin that a part states, or an empty string."""
    match part:
        case {"metadata": {"akshi": {"origin": str(origin)}}}:
            return origin
    return ""


def is_attached(part: Mapping[str, Any]) -> bool:
    """Return whether a part is a file or has an origin, and so has a label of its own."""
    return not _FILE_KEYS.isdisjoint(part) or bool(origin_of(part))


def typed_in(parts: Iterable[Mapping[str, Any]]) -> str:
    """Return the text that the sender of a message typed, with a newline after each part."""
    typed = (part for part in parts if not is_attached(part) and part.get("metadata") != UNTYPED)
    return "".join(f"{part.get('text', '')}\n" for part in typed)


def spoken_in(parts: Iterable[Mapping[str, Any]]) -> str:
    """Like `typed_in`, for the transcripts of the sender's own voice notes.

    A quote of earlier speech and the note about open requests have that origin too, but are not
    what the sender said in this message.
    """
    spoken = (part for part in parts if origin_of(part) == VOICE)
    notes = (part for part in spoken if part.get("filename") == VOICE_NOTE)
    return "".join(f"{part.get('text', '')}\n" for part in notes)
