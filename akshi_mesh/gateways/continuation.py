"""Find the conversation that the request of a chat program continues.

A request has no id of a conversation. So the id of each message that the node sends has hashes of
what the program has sent until then, and nothing is kept here:

    HASH-MARKS-RANDOM    HASH covers all messages; MARKS has 4 digits for each of the latest ones

A request continues a conversation if it repeats all those messages and their answer; one that was
edited begins another. A reply must find its question even so, since programs add documents to the
latest message only, shorten answers, and drop the oldest messages.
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
from sandbox.pacing.rate import settle

CONVERSATIONS_MAX: Final = 100  # the latest ones of a program with an agent can be continued
QUESTION_PAGES_MAX: Final = 10  # of 50 tasks that wait for a reply; older ones are not found
MARKS_MAX: Final = 16  # an id has up to 128 characters
COMPARED_CHARS_MAX: Final = 16 << 10  # a longer text is a blob, and is known only by its mark
_CONTEXT: Final = "chat-"


def message_id_of(transcript: Transcript) -> str:
    """Return a new id for the new messages of `transcript`."""
    messages = transcript.earlier + transcript.new
    return f"{digest_of(messages)}-{''.join(_marks(messages))}-{secrets.token_hex(8)}"


async def continued(
    api: Api, caller: Caller, target: str, transcript: Transcript
) -> tuple[str, Turn | None]:
    """Return the id of the conversation with the agent `target`, and its last message."""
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
    """Return the conversation whose messages are exactly the `earlier` ones."""
    asked = digest_of(earlier[:-1])
    for one in await api.call(caller, operations.conversations, target, limit=CONVERSATIONS_MAX):
        if one["context_id"].startswith(prefix):
            match await api.call(caller, operations.turns, target, one["context_id"], limit=2):
                case [ours, last] if ours["message"]["messageId"].startswith(asked):
                    if _shows(earlier[-1], last["text"]):
                        return one["context_id"], last
    return None


async def _replied_to(
    api: Api, caller: Caller, target: str, earlier: Sequence[ChatMessage]
) -> tuple[str, Turn] | None:
    """Return the waiting conversation that is most like `earlier`; of equals, the latest."""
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
    """Yield the tasks of chats that wait for a reply, the latest first."""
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
    """Rank how well the messages `before` a question fit those that led to it; zeros: not at all.

    The program may have dropped the oldest messages, and changed the user's latest one. It may have
    changed the user's earlier ones or the answers; if both differ, it is another chat.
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
    return 1, is_same, sum(1 if one == other else -1 for one, other in pairs)


def _repeats(role: str, marks: list[str], sent: list[str]) -> bool:
    """Return True if the messages of `role` in `marks` are the latest of those that were `sent`."""
    ours, theirs = ([mark for mark in all_ if mark[0] == role] for all_ in (sent, marks))
    return theirs == ours[max(0, len(ours) - len(theirs)) :]


def _marks(messages: Sequence[ChatMessage]) -> list[str]:
    """Return the first letter of the role and a short hash, for each of the latest messages."""
    return [str(one.role)[0] + digest_of([one])[:3] for one in messages[-MARKS_MAX:]]


def _overlap(one: str, other: str) -> bool:
    """Return True if one text has the words of the other in a row, or if `one` is unknown.

    >>> _overlap("<context>notes</context>book 3", "book 3"), _overlap("book 30", "book 3")
    (True, False)
    """
    if not one:  # a blob: the program has added long documents
        return True
    words = (re.findall(r"\w+", text[-COMPARED_CHARS_MAX:]) for text in (one, other))
    short, long = sorted((f" {' '.join(found)} " for found in words), key=len)
    return bool(short.strip()) and short in long


def _shows(message: ChatMessage, text: str) -> bool:
    """Return True if `message` is what the program has made of the agent's `text`."""
    shown = unguarded(message.text).strip()
    said = unguarded(text).strip()
    return said in shown or bool(shown and said.endswith(shown))
