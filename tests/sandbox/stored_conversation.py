"""Run the SDK's `Assistant` in this process, turn by turn, on the node's real history tables."""

import json
from types import SimpleNamespace

from akshi_mesh.assistant.memory.history import HistoryStore
from akshi_mesh.assistant.memory.service import TABLES
from sandbox.assistant.calls.base import TURN_BYTES_MAX
from sandbox.ports import TaskRun
from sync.tasks.conversations import UNFINISHED, Conversation, ConversationTable, StoredMessage
from sync.tasks.schema import SCHEMA
from tests.databases import empty_database

KEY = b"conversation"


class Killed(BaseException):
    """Ends a turn without letting its guest make another host call."""


class StoredConversation:
    """A host for the SDK, with one conversation.

    Attributes:
        model: Takes a prompt as a dict, and returns the result of `inference.prompt`.
        notices: The progress messages of all turns.
    """

    def __init__(self, guest, model):
        self.akshi, self._testing = guest
        self.model = model
        self.notices = []
        self.database = empty_database([*SCHEMA, *TABLES])
        self._table = ConversationTable(self.database)
        received = SimpleNamespace(message="{}", conversation_key=KEY)
        self._store = HistoryStore(self.database, lambda _: received)
        self._turns = 0
        self._task = None

    def say(self, assistant, *parts):
        """Run one turn. Return the answer, or None if the turn failed or was killed."""
        parts = [{"text": part} if isinstance(part, str) else part for part in parts]
        self._begin()
        handlers = {
            "inference.prompt": lambda request: json.dumps(self.model(json.loads(request))),
            "task.progress": lambda text: self.notices.append(text) or "",
            "task.history": self._history,
            "task.write": lambda _: "",
            "http-fetch.fetch": self._fetch,
        }
        # Unlike `akshi_testing.Host`, this host also gets `load-conversation`.
        self._testing.use(
            SimpleNamespace(call=lambda name, given: self._call(handlers[name], given))
        )
        try:
            answer = assistant.run(self.akshi.Task(self._task.id.hex(), "ann", parts))
        except Killed, self.akshi.Fault:
            answer = None
        self._end(parts, answer)
        return answer

    def add_turn(self, text, answer, calls):
        """Store a finished turn whose record is the list of messages `calls`."""
        self._begin()
        with self.database.transaction():
            self._store.save_tool_history(self._task, json.dumps(calls))
        self._end([{"text": text}], answer)

    def save_notes_of_running_turn(self, text):
        self._begin()
        with self.database.transaction():
            self._store.save_notes(self._task, text)

    @property
    def notes(self):
        """The notes that a new turn would load."""
        return self._store.conversation(self._task)["notes"]

    def _begin(self):
        self._turns += 1
        self._task = TaskRun(str(self._turns).encode(), "assistant", "ann", "ann", (), "{}", 0)

    def _end(self, parts, answer):
        def stored(kind, role, parts):
            message = {"messageId": f"{kind}-{self._turns}", "role": role, "parts": parts}
            return StoredMessage(self._task.id, kind, 0, json.dumps(message))

        messages = [stored("task" if answer else UNFINISHED, "ROLE_USER", parts)]
        if answer:
            messages.append(stored("answer", "ROLE_AGENT", [{"text": answer}]))
        if answer or self._store.has_data(self._task.id):
            with self.database.transaction():
                self._table.add(Conversation(KEY, "account", b"peer", "assistant", "c"), messages)

    def _call(self, handler, arguments):
        try:
            return handler(*arguments)
        except self._testing.Refusal as refusal:
            raise self._testing.Err(refusal) from refusal

    def _history(self, limit):
        return f"[{','.join(stored.message for stored in self._table.messages(KEY, limit))}]"

    def _fetch(self, request):
        request = json.loads(request)
        body = request.get("body", "")
        assert len(body.encode()) <= TURN_BYTES_MAX
        functions = {
            "load-conversation": lambda: self._store.conversation(self._task),
            "save-tool-history": lambda: self._store.save_tool_history(self._task, body),
            "save-notes": lambda: self._store.save_notes(self._task, body),
            "message-times": dict,
            "part": lambda: {
                "sections": [{"text": "The attached lease. " * 50}],
                **{"notes": [], "next": None, "kind": "text", "pages": 0},
            },
        }
        with self.database.transaction():
            result = functions[request["url"].rpartition("/")[2]]()
        return json.dumps({"status": 200, "headers": {}, "url": "", "body": json.dumps(result)})
