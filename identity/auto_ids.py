"""Tell the message IDs that a program generated from those that a caller chose.

A generated ID only covers the retries of one request, so nodes forget it with its task. The mark is
part of the ID itself, because it must pass through nodes that do not know about it.
"""

from typing import Final

AUTO_MARK: Final = "~auto"


def auto_id(random_bytes: bytes) -> str:
    """Return a message ID that nodes forget with its task."""
    return random_bytes.hex() + AUTO_MARK


def is_chosen(message_id: str | None) -> bool:
    """Return whether a caller chose `message_id`, and so may repeat it much later.

    >>> is_chosen("PO-17"), is_chosen(auto_id(b"a")), is_chosen(None)
    (True, False, False)
    """
    return message_id is not None and AUTO_MARK not in message_id
