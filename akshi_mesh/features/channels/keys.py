"""The keys of those messages in a channel's store that the owner's replies can refer to.

A key has the form "KIND SUBJECT …", and is the only stored record of what its message is about.
"""

from enum import StrEnum
from typing import NamedTuple, Self


class MessageKind(StrEnum):
    """The first word of a key. Keys are stored, so these values must not change."""

    # The subject is the key of a messenger event.
    OWNER = "owner"  # a message from the owner
    OWN_TRANSCRIPT = "spoken"  # the transcript of the owner's own voice note
    OTHER_TRANSCRIPT = "heard"  # the transcript of any other recording
    # The subject is the ID of a task.
    ANSWER = "answer"
    QUESTION = "question"
    CHANGES = "changes"  # confirmations
    # The subject is the ID of a post.
    POST = "post"


class MessageKey(NamedTuple):
    """The first two words of a key. The node's other messages have kinds outside `MessageKind`."""

    kind: str
    subject: str

    @classmethod
    def parse(cls, key: str) -> Self:
        kind, _, rest = key.partition(" ")
        return cls(kind, rest.partition(" ")[0])
