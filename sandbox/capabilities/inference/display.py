"""Show a prompt in an approval request, which is too small for images or long text."""

import base64
import hashlib
from typing import Final

from sandbox.capabilities.inference.parsing import PIECE_CHARS
from sandbox.capabilities.inference.prompt import LONG_BYTES, Table
from sandbox.formats import guest_json
from sandbox.rules.approvals import SHOWN_BYTES_MAX

# How much of each end of a long prompt an approval request shows, at up to 4 bytes per character.
SHOWN_END_CHARS: Final = 1_500
_AROUND_SHOWN_BYTES: Final = 128  # space for the function and route names


def with_digests(table: Table) -> Table:
    """Return a copy of a prompt or message with each image replaced by its size and hash."""
    shown = dict(table)
    if table.get("messages"):
        shown["messages"] = [with_digests(message) for message in table["messages"]]
    if table.get("images"):
        shown["images"] = [digest_of_image(image) for image in table["images"]]
    return shown


def digest_of_image(image: Table) -> Table:
    """Return an image's media type, decoded size and SHA-256, decoding it in chunks."""
    text = image["raw"]
    digest = hashlib.sha256()
    size = 0
    for at in range(0, len(text), 4 * PIECE_CHARS):
        data = base64.b64decode(text[at : at + 4 * PIECE_CHARS])
        digest.update(data)
        size += len(data)
    return {"mediaType": image["mediaType"], "bytes": size, "sha256": digest.hexdigest()}


def fits_approval(text: str) -> bool:
    """Return whether an approval request can show all of `text`."""
    start = guest_json.write(text[:SHOWN_BYTES_MAX])  # escaped, as in an approval request
    return len(start.encode()) + _AROUND_SHOWN_BYTES <= SHOWN_BYTES_MAX


def shown_of(table: Table, text: str) -> str:
    """Return the prompt's JSON `text`, for display in an approval request.

    If it is too long, return a summary: its size, hash, beginning, and the end of its messages.
    """
    if fits_approval(text):
        return text
    data = text.encode()
    summary = {
        "bytes": len(data),
        "sha256": hashlib.sha256(data).hexdigest(),
        "start": text[:SHOWN_END_CHARS],
    }
    messages = table.get("messages") or table.get("input")
    if isinstance(messages, list):  # the end of `text` is often tools, not messages
        # Each message takes at least one character, so this slice has enough of them.
        newest = guest_json.write(messages[-SHOWN_END_CHARS:], is_long=len(data) > LONG_BYTES)
        summary["end_of_messages"] = newest[-SHOWN_END_CHARS:]
    return guest_json.write(summary)
