"""Load a conversation's earlier turns, and the notes that its assistant keeps about it.

Messages come from `task.history`. The node's `load-conversation` adds each turn's tool calls, the
turns that ended without an answer, and the notes. See docs/spec/agent-abi.md.
"""

import hashlib
import json
from collections.abc import Sequence

import akshi
from akshi_assistant.messages import text_of_message, user_message
from akshi_assistant.node import ask_node
from akshi_assistant.record import UNKNOWN
from akshi_values import Json, Message, Parts

_STORED_MESSAGES_MAX = 200  # the node keeps no more of a conversation
HALF_STORED_BYTES = 256 << 10  # half of what the node keeps of a conversation
# A shorter history fits any model, so an assistant without further options has no notes on it.
_NOTED_CHARS_MIN = 2_000
_NO_ANSWER = "(no answer)"
_UNFINISHED = "(This turn was interrupted or failed before I answered.)"
_LOST_IMAGE = "\n(An image here is no longer shown. If you need it, ask the user for it again.)"
_UNDONE = "\n(The user has since undone this turn's changes to notes and reminders.)"
_UNAPPROVED = "It did not happen: the turn ended while this call was waiting for approval."


class Turn:
    """An earlier request, the tool calls that it led to, and the answer.

    Attributes:
        calls: Prompt messages with the tool calls and their results.
        number: The node's sequence number of the turn's last message, or 0 if it is unknown.
        first_number: That of its first message.
        stored_messages: How many of the node's stored messages the turn consists of.
        stored_bytes: Their size.
        calls_bytes: The size of the stored tool calls and results.
        has_lost_calls: The turn made tool calls, which are too old to be loaded.
        files: The parts of the files in the request.
        images: Those of them that the model gets as images.
        has_lost_images: The model is told that an image is missing.
        is_undone: The user has undone the turn's changes.
    """

    def __init__(self, request: str, answer: str = "") -> None:
        self.request = request
        self.answer = answer
        self.calls: list[Json] = []
        self.number = 0
        self.first_number = 0
        self.stored_messages = 0
        self.stored_bytes = 0
        self.calls_bytes = 0
        self.has_lost_calls = False
        self.files: Parts = []
        self.images: list[Json] = []
        self.has_lost_images = False
        self.is_undone = False

    @property
    def messages(self) -> list[Json]:
        text = (self.answer or _NO_ANSWER) + (_UNDONE if self.is_undone else "")
        answer = {"role": "assistant", "content": text}
        request = user_message(self.request + (_LOST_IMAGE if self.has_lost_images else ""))
        if self.images:
            request["images"] = self.images
        return [request, *self.calls, answer]


class Notes:
    """What an assistant remembers about a conversation, besides its messages.

    Attributes:
        summary: Replaces the messages up to the sequence number `through`.
        limits: By model, the size of a prompt that it accepts. Only known after a rejection.
        soft_limits: By model, a size that also leaves room for a reply of the usual length.
        model: The model that answered last.
        route: The model that the assistant asked for at the time.
        told: The kinds of notice that the user has had.
        first: The sequence number of a message that was once the oldest.
    """

    def __init__(self, stored: Json) -> None:
        self.summary: str = stored.get("summary", "")
        self.through: int = stored.get("through", 0)
        self.limits: dict[str, int] = stored.get("limits", {})
        self.soft_limits: dict[str, int] = stored.get("soft_limits", {})
        self.model: str = stored.get("model", "")
        self.route: str = stored.get("route", "")
        self.told: list[str] = stored.get("told", [])
        self.first: int = stored.get("first", 0)

    def encode(self) -> str:
        return json.dumps(vars(self), ensure_ascii=False)


class Conversation:
    """The turns that precede a task, without those that the summary in `notes` replaces.

    Attributes:
        is_stored: The node keeps notes on this conversation.
        has_lost_turns: Older turns exist or existed, which are neither loaded nor summarized.
    """

    def __init__(self, turns: Sequence[Turn] = ()) -> None:
        self.turns = list(turns)
        self.notes = Notes({})
        self.is_stored = False
        self.has_lost_turns = False
        self._saved_notes = self.notes.encode()

    @classmethod
    def load(
        cls, history: Sequence[Message], *, calls: bool, summary: bool, reads_attachments: bool
    ) -> Conversation:
        """Load the current task's conversation, whose latest messages are `history`.

        `calls` and `summary` select whether to use its tool calls and its summary.
        """
        self = cls()
        is_long = len(str([message.parts for message in history])) >= _NOTED_CHARS_MIN
        has_files = any(message.files for message in history)
        is_needed = calls or summary or is_long or has_files
        stored = ask_node("load-conversation") if is_needed else None
        if isinstance(stored, dict) and "messages" in stored:
            entries = stored["messages"]
            self._read_notes(stored, uses_summary=summary)
            ids = [entry["id"] for entry in entries if "unfinished" not in entry]
            if summary and len(ids) > len(history):
                history = akshi.task.history(_STORED_MESSAGES_MAX)
            elif ids[-1:] != [message.message_id for message in history[-1:]]:
                history = akshi.task.history()  # a turn has ended in the meantime
        else:
            entries = []
        for message, entry in self._aligned(history, entries):
            if entry.get("number", 0) > self.notes.through or "number" not in entry:
                text = text_of_message(message, reads=reads_attachments)
                self._add(message, text, entry, has_calls=calls)
        return self

    def save_notes(self) -> None:
        """Store the notes on the node, if they have changed."""
        notes = self.notes.encode()
        if self.is_stored and notes != self._saved_notes:
            self._saved_notes = notes
            ask_node("save-notes", notes, purpose="store the notes on this conversation")

    def _read_notes(self, stored: Json, *, uses_summary: bool) -> None:
        entries = stored["messages"]
        self.is_stored = True
        self.notes = notes = Notes(json.loads(stored["notes"] or "{}"))
        self._saved_notes = notes.encode()
        if not uses_summary:
            notes.summary = ""
            notes.through = 0
        if not entries:
            return
        # The node deletes notes with the turn that stored them, so a newer turn takes them over.
        if stored["notes"] and stored["notes_number"] <= entries[len(entries) // 2]["number"]:
            self._saved_notes = ""
        oldest = entries[0]["number"]
        self.has_lost_turns = not notes.summary and 0 < notes.first < oldest
        if not notes.first and sum(entry["bytes"] for entry in entries) > HALF_STORED_BYTES:
            notes.first = oldest

    def _aligned(
        self, history: Sequence[Message], entries: list[Json]
    ) -> list[tuple[Message, Json]]:
        """Pair each message with the node's entry for it, and insert the unfinished turns."""
        pairs = []
        messages = list(history)
        for entry in reversed(entries):
            if "unfinished" in entry:
                pairs.append((Message.read(entry["unfinished"]), entry))
            elif not messages and history:
                self.has_lost_turns = self.has_lost_turns or entry["number"] > self.notes.through
                break
            elif messages and messages[-1].message_id == entry["id"]:
                pairs.append((messages.pop(), entry))
        return [*((message, {}) for message in messages), *reversed(pairs)]

    def _add(self, message: Message, text: str, entry: Json, *, has_calls: bool) -> None:
        role = message.role
        is_unfinished = "unfinished" in entry
        if is_unfinished and not (has_calls and "calls" in entry):
            return
        last = self.turns[-1] if self.turns else None
        if last is None or (role == "user" and (last.answer or is_unfinished)):
            last = Turn("")
            last.first_number = entry.get("number", 0)
            self.turns.append(last)
        if role == "user":
            last.request = f"{last.request}\n\n{text}" if last.request else text
            last.files += message.files
        else:
            last.answer = f"{last.answer}\n\n{text}" if last.answer else text
        if is_unfinished:
            last.answer = _UNFINISHED
        last.number = entry.get("number", last.number)
        last.is_undone |= "is_undone" in entry
        last.stored_messages += 1
        last.stored_bytes += entry.get("bytes", 0)
        if has_calls and "calls" in entry:
            last.has_lost_calls = entry["calls"] is None
            last.calls += _neutral_calls(entry)
            last.calls_bytes += len((entry["calls"] or "").encode())


def _neutral_calls(entry: Json) -> list[Json]:
    """Return a turn's stored calls and results as messages that any provider accepts.

    Release 0.5 stored reasoning data and each provider's own call IDs. Both are replaced here.
    """
    messages: list[Json] = []
    ids: dict[str, str] = {}
    record = json.loads(entry["calls"] or "[]")
    unknown = [stored for stored in record if stored["content"] == UNKNOWN]
    # Any other tool may have acted before it asked for approval.
    if entry.get("awaited_approval") and len(unknown) == 1 and unknown[0].get("is_atomic"):
        unknown[0]["content"] = _UNAPPROVED
    for stored in record:
        message = {"role": stored["role"], "content": stored["content"]}
        for call in stored.get("tool_calls", ()):
            place = f"{entry['id']} {entry.get('number')} {len(messages)} {call['id']}"
            # Nine letters and digits is the only form that Mistral accepts.
            ids[call["id"]] = hashlib.sha256(place.encode()).hexdigest()[:9]
            neutral = {"id": ids[call["id"]], "name": call["name"], "arguments": call["arguments"]}
            message.setdefault("tool_calls", []).append(neutral)
        if stored["role"] == "tool":
            message["tool_call_id"] = ids[stored["tool_call_id"]]
        messages.append(message)
    return messages
