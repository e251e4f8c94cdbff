"""Find the conversation that a chat request continues.

Chat APIs have no conversation ID. To stay stateless, the node embeds hashes of the transcript so
far in the ID of each message that it sends:

    HASH-MARKS-RANDOM    HASH covers all messages; MARKS has 4 characters per recent message

A request continues a conversation if it repeats all of its messages and the last response. An
edited transcript starts a new conversation. Replies to an agent's question are matched more
loosely, because clients attach documents to the latest message only, truncate responses, and drop
old messages.
"""

import re
import secrets
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Final

from akshi_mesh.api.operation import Caller
from akshi_mesh.api.server import Api
from akshi_mesh.features.task import operations
from akshi_mesh.features.task.operations import TaskInfo, TaskState, Turn
from akshi_mesh.gateways.transcript import ChatMessage, Transcript, digest_of
from akshi_mesh.presentation.image_guard import unguarded
from identity.auto_ids import AUTO_MARK
from sandbox.pacing.rate import settle

CONVERSATIONS_MAX: Final = 100  # recent conversations searched, per client and agent
QUESTION_PAGES_MAX: Final = 10  # pages of 50 waiting tasks; older questions are not found
MARKS_MAX: Final = 16  # an id has up to 128 characters
COMPARED_CHARS_MAX: Final = 16 << 10  # longer text is a blob, identified only by its mark
_CONTEXT: Final = "chat-"


def message_id_of(transcript: Transcript) -> str:
    """Generate a unique A2A message ID that embeds hashes of the chat's messages.

    The hashes let a later request be matched to the same conversation.
    """
    messages = transcript.earlier + transcript.new
    return f"{digest_of(messages)}-{''.join(_marks(messages))}-{secrets.token_hex(8)}{AUTO_MARK}"


async def continued(
    api: Api, caller: Caller, target: str, transcript: Transcript
) -> tuple[str, Turn | None]:
    """Find the stored conversation with the agent `target` that a chat request continues.

    Return its context ID and last message, or a new context ID and None if nothing matches.
    """
    earlier = transcript.earlier
    prefix = f"{_CONTEXT}{digest_of((earlier or transcript.new)[:1])}-"
    found = None
    if earlier:
        found = await _repeated(api, caller, target, earlier, prefix)
        found = found or await _replied_to(api, caller, target, earlier)
    return found or (prefix + secrets.token_hex(8), None)


async def _repeated(
    api: Api, caller: Caller, target: str, earlier: Sequence[ChatMessage], prefix: str
) -> tuple[str, Turn] | None:
    """Find the stored conversation that matches the chat history `earlier` sent by a client.

    Return its context ID and last message, or None. Only conversations whose context ID starts with
    `prefix` are searched.
    """
    asked = digest_of(earlier[:-1])
    for conversation in await api.call(
        caller, operations.conversations, target, limit=CONVERSATIONS_MAX
    ):
        if conversation["context_id"].startswith(prefix):
            match await api.call(
                caller, operations.turns, target, conversation["context_id"], limit=2
            ):
                case [ours, last] if ours["message"]["messageId"].startswith(asked):
                    if _shows(earlier[-1], last["text"]):
                        return conversation["context_id"], last
    return None


async def _replied_to(
    api: Api, caller: Caller, target: str, earlier: Sequence[ChatMessage]
) -> tuple[str, Turn] | None:
    """Find the stored conversation in which the agent is waiting for this chat request's reply.

    The agent's question must be the last message in the client's history, `earlier`. Return the
    context ID and that question, or None. The closest match wins, and the newest breaks a tie.
    """
    before = earlier[:-1]
    digest = digest_of(before)
    marks = _marks(before)
    best = None
    best_likeness = (0, 0, 0)
    async with aclosing(_waiting(api, caller, target)) as tasks:
        async for task in tasks:
            await settle()
            if not (task["question"] and _shows(earlier[-1], task["question"]["text"])):
                continue
            match await api.call(caller, operations.turns, target, task["context_id"], limit=2):
                case [ours, last] if last["kind"] == "question":
                    likeness = _likeness(ours, before, digest, marks)
                    if likeness > best_likeness:
                        best = (task["context_id"], last)
                        best_likeness = likeness
    return best


async def _waiting(api: Api, caller: Caller, target: str) -> AsyncGenerator[TaskInfo]:
    """Yield the chat tasks that are waiting for a reply, newest first."""
    after = ""
    state = TaskState.INPUT_REQUIRED
    for _ in range(QUESTION_PAGES_MAX):
        page = await api.call(caller, operations.own, target, state=state, after=after)
        for task in page.tasks:
            if task["context_id"].startswith(_CONTEXT):
                yield task
        if not (after := page.after):
            return


def _likeness(
    ours: Turn, before: Sequence[ChatMessage], digest: str, marks: list[str]
) -> tuple[int, int, int]:
    """Score how well a client's chat history `before` matches a stored conversation.

    A higher score is better, and all zeros means no match. The match tolerates a client that drops
    the oldest messages, edits the latest user message, or rewrites the earlier messages of one role
    (user or assistant), but not of both.

    Args:
        ours: The stored user message. Its ID embeds hashes of the history when it was sent.
        before: The history that the client sent now.
        digest: A hash of all of `before`.
        marks: A short hash of each recent message in `before`.
    """
    sent_digest, *rest = ours["message"]["messageId"].split("-")
    if sent_digest == digest:
        return 2, 0, 0
    sent = re.findall("....", rest[0]) if rest[1:] else []
    pairs = list(zip(reversed(sent), reversed(marks), strict=False))
    has_same_user = len(marks) <= len(sent) and _repeats("u", marks[:-1], sent[:-1])
    if not pairs or not (has_same_user or _repeats("a", marks, sent)):
        return 0, 0, 0
    is_same = pairs[0][0] == pairs[0][1]
    if not (is_same or _overlap(ours["text"], before[-1].text)):
        return 0, 0, 0
    return 1, is_same, sum(1 if mark == other else -1 for mark, other in pairs)


def _repeats(role: str, marks: list[str], sent: list[str]) -> bool:
    """Return whether the message hashes in `marks` are a suffix of those in `sent`.

    Only messages of one `role` are compared: "u" for the user, or "a" for the assistant.
    """
    ours, theirs = ([mark for mark in all_ if mark[0] == role] for all_ in (sent, marks))
    return theirs == ours[max(0, len(ours) - len(theirs)) :]


def _marks(messages: Sequence[ChatMessage]) -> list[str]:
    """Return a fingerprint of each recent chat message: its role's initial and a short hash."""
    return [str(message.role)[0] + digest_of([message])[:3] for message in messages[-MARKS_MAX:]]


def _overlap(stored: str, other: str) -> bool:
    """Return whether either string contains the other's word sequence, or `stored` is empty.

    >>> _overlap("<context>notes</context>book 3", "book 3"), _overlap("book 30", "book 3")
    (True, False)
    """
    if not stored:  # stored as a blob, because the client attached long documents
        return True
    words = (re.findall(r"\w+", text[-COMPARED_CHARS_MAX:]) for text in (stored, other))
    short, long = sorted((f" {' '.join(found)} " for found in words), key=len)
    return bool(short.strip()) and short in long


def _shows(message: ChatMessage, text: str) -> bool:
    """Return whether `message` is the client's possibly truncated copy of the agent's `text`."""
    shown = unguarded(message.text).strip()
    said = unguarded(text).strip()
    return said in shown or bool(shown and said.endswith(shown))
