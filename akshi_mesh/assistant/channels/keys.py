"""Build and parse the stored keys of the chat messages that the owner can reply to.

A key is a list of words, "KIND SUBJECT DETAIL…". It makes adding its message idempotent, and is the
only stored record of what the message is about. If a text takes several messages, the outbox
appends a number to the later keys.
"""

from enum import StrEnum
from typing import Final, NamedTuple, Self

from akshi_mesh.assistant.channels.store import ChannelStore, ChatRoute

_UNDOABLE: Final = "undoable"
_DETACHED: Final = "detached"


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
    """What a key says about its message."""

    kind: str  # the node's other messages have kinds outside `MessageKind`
    subject: str
    is_detached: bool  # it is a post that leaves the chat's current conversation alone

    @classmethod
    def parse(cls, key: str) -> Self:
        kind, _, rest = key.partition(" ")
        subject, *details = rest.split(" ")
        is_detached = kind == MessageKind.POST and _DETACHED in details
        return cls(kind, subject, is_detached)


def question_key(task_id: str, question_id: str) -> str:
    return f"{MessageKind.QUESTION} {task_id} {question_id}"


def route_to_question(store: ChannelStore, message_id: int | None) -> ChatRoute | None:
    """Return the route of a reply to a message, if that message shows a task's question."""
    if known := store.by_message_id(message_id):
        match known.key.split(" "):
            case [MessageKind.QUESTION, task_id, question_id, *_]:
                return ChatRoute(known.context_id, task_id, question_id)
    return None


def changes_key(task_id: str, last_number: int, *, is_undoable: bool) -> str:
    """Return the key of the message that ends with a task's confirmation `last_number`."""
    key = f"{MessageKind.CHANGES} {task_id} to-{last_number}"
    return f"{key} {_UNDOABLE}" if is_undoable else key


def post_key(post_id: bytes, message_number: int, *, is_detached: bool) -> str:
    key = f"{MessageKind.POST} {post_id.hex()} {message_number}"
    return f"{key} {_DETACHED}" if is_detached else key
