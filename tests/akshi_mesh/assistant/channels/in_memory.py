"""A whole channel in one process, on a mock clock. Only its two ends are replaced.

One end is the messenger's transport: Telegram's HTTP requests, or the calls to Delta Chat's core.
The other is the rest of the node, which records the tasks and answers that reach it.
"""

import json
import time
from contextlib import asynccontextmanager, closing, nullcontext
from dataclasses import replace
from types import SimpleNamespace

import trio
import trio.testing

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.assistant.channels.service import RunningChannelService
from akshi_mesh.assistant.channels.store import SCHEMA
from akshi_mesh.assistant.channels.telegram import Telegram
from akshi_mesh.context.posts import StoredPost
from akshi_mesh.context.providers.owner import ApprovalText, Waiting
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.channels import operations
from akshi_mesh.features.task.operations import Confirmation, TaskState
from identity.blobs import BlobRef
from sandbox.pacing.signal import Signal
from sandbox.rules.secrets import Redactor, Search, Watch
from tests.akshi_mesh.assistant.channels.fake_telegram import (
    TOKEN,
    ApiError,
    FakeTelegram,
    TelegramPhone,
    arguments_of,
)
from tests.databases import empty_database
from tests.sync.engine_node import ALICE

SECRET = "sk:live/4f9a1c7e2b8d"  # a file name cannot contain some of these characters
OWNER = 10
STRANGER = 11


class RecordingNode:
    """What a channel uses of its node.

    Attributes:
        messages: the parts of each task that the chat has sent.
        answers: the ID of each answered request, and whether it was approved.
    """

    def __init__(self, database, directory):
        self.database = database
        self.messages = []
        self.options = []  # the other arguments of each task
        self.replies = []
        self.canceled = []  # task numbers, from 1
        self.steps = []
        self.subtasks = []
        self.answers = []
        self.requests = {}
        self.blobs = []
        self.confirmations = {}  # by task ID
        self.shown = []  # the task ID and number of each report that confirmations were shown
        self.is_assistant = False  # or an error to raise
        self.did = ALICE.did
        self.me = ALICE.public_key
        self.agents = {"clerk"}
        self.home = SimpleNamespace(channels_path=directory)
        self.hold = SimpleNamespace(
            holds=lambda _kind: False, wait_for=lambda _kind: trio.lowlevel.checkpoint()
        )
        self.audit = SimpleNamespace(note=lambda *_, **__: None)
        self.flusher = SimpleNamespace(wait=trio.lowlevel.checkpoint)
        self.router = SimpleNamespace(wait_changed=lambda _ids: self._changed.wait())
        self.secrets = SimpleNamespace(
            injections=lambda *_, **__: self._secrets,
            redactor=lambda _user: Redactor(Search([Watch.over("key", SECRET.encode())])),
        )
        self._new_posts, post_queue = trio.open_memory_channel(8)
        self.posts = SimpleNamespace(
            last_number=lambda: 0,
            wait_after=lambda _number: post_queue.receive(),
            mark_read=lambda _ids: None,
            get=lambda _id: None,
        )
        self.hooks = SimpleNamespace(notice_sinks=[])
        self.inference = SimpleNamespace(transcriber=lambda: None)
        self.notify = SimpleNamespace(sinks_changed=lambda: None)
        self.approvals = SimpleNamespace(
            waiting=self._waiting, describe=lambda reference: self.requests[reference]["text"]
        )
        self.dashboard = SimpleNamespace(url=str)
        self.vault = SimpleNamespace(keep=self._keep_secret)
        self._secrets = []
        self._tasks = {}
        self._changed = Signal()
        self._new_requests, self._request_queue = trio.open_memory_channel(8)

    def find_agent(self, address):
        return address.replace("self", str(self.did))

    def name_of(self, _key):
        return "self"

    def cleaned(self, text):
        return text.replace(SECRET, "[redacted]")

    def ask(self, value="buy milk", **info):
        """Open an approval request, and return its ID."""
        number = len(self.requests) + 1
        request_id = f"apr-{number}"
        heading = "clerk wants to write this"
        sentence = f"clerk wants to write {value}"
        self.requests[f"self/{request_id}"] = {
            **dict.fromkeys(("answer", "price", "payee", "is_cut"), ""),
            "id": request_id,
            "node": "self",
            "task_id": f"other {number}",
            "number": number,
            "state": "pending",
            "hash": f"{number:064x}",
            "capability": "journal",
            "function": "journal.append",
            "fields": [],
            "secrets": [],
            "text": ApprovalText(
                heading, (("note", value),), "it writes", (), sentence, "Allow once"
            ),
            **info,
        }
        self._new_requests.send_nowait(Waiting(request_id, "clerk", "self", "", True, sentence))
        return request_id

    def end_request(self, request_id, **info):
        """Change a request, as an answer elsewhere or its timeout does, and announce that."""
        request = self.requests[f"self/{request_id}"]
        request |= info
        is_open = request["state"] == "pending" and not request["answer"]
        self._new_requests.send_nowait(Waiting(request_id, "clerk", "self", "", is_open))

    def post(self, text, **changes):
        post = StoredPost(1, b"p" * 32, self.me, "clerk", "c", text, "reminder", 0, False, False)
        self._new_posts.send_nowait([replace(post, **changes)])

    def confirm(self, text, quote="", **fields):
        """Give the latest task a confirmation."""
        *_, task = self._tasks.values()
        listed = self.confirmations.setdefault(task["id"], [])
        listed.append(Confirmation(len(listed) + 1, text, quote, **fields))
        self._changed.notify()

    def finish(self, *parts, **info):
        """End the latest task."""
        *_, task = self._tasks.values()
        result = {"artifacts": [{"parts": parts}]}
        task |= {"final": True, "state": TaskState.COMPLETED, "result": result, **info}
        self._changed.notify()

    def update(self, number=0, **info):
        """Change a task, by default the latest."""
        self._tasks[f"{number or len(self.messages):032x}"] |= info
        self._changed.notify()

    async def call(self, operation, *args, **kwargs):
        if operation is approvals.answer:
            service = SimpleNamespace(views=SimpleNamespace(answer=self._answer))
            return await operation.function(service, SimpleNamespace(client=None), *args, **kwargs)
        return getattr(self, f"_{operation.name}")(*args, **kwargs)

    def _approvals_show(self, reference):
        if reference not in self.requests:
            raise NotFound(reference)
        return self.requests[reference]

    def _approvals_list(self):
        return [request for request in self.requests.values() if request["state"] == "pending"]

    async def _answer(self, references, hashes, *, approves, note, **_):
        for reference, shown in zip(references, hashes, strict=True):
            self._answer_one(reference, shown, approves, note)

    def _answer_one(self, reference, shown, approves, note):
        request = self.requests[reference]
        if shown != bytes.fromhex(request["hash"]):
            raise BadRequest("the request has changed")
        request["note"] = note
        request_id = reference.removeprefix("self/")
        self.end_request(request_id, state="approved" if approves else "denied")
        self.answers.append((request_id, approves))

    def _task_send(self, _agent, *, parts, **options):
        self.messages.append(parts)
        self.options.append(options)
        task = {"id": f"{len(self.messages):032x}", "delivery": "delivered", "updated_ms": 0}
        task["direction"] = "local"
        self._tasks[task["id"]] = task | dict.fromkeys(("final", "question", "result", "hint"))
        return task

    def _task_confirmations(self, task_id):
        return list(self.confirmations.get(task_id, ()))

    def _chat_mark_shown(self, _agent, task_id, number):
        self.shown.append((task_id, number))

    def _chat_is_assistant(self, _agent):
        if isinstance(self.is_assistant, Exception):
            raise self.is_assistant
        return self.is_assistant

    def _task_get(self, task_id):
        return self._tasks[task_id]

    def _task_reply(self, task_id, *, parts, question_id, **_):
        task = self._tasks[task_id]
        if not task["question"] or task["question"]["id"] != question_id:
            raise BadRequest("the question is no longer open")
        self.replies.append(parts)
        task["question"] = None
        return task

    def _task_cancel(self, task_id):
        self.canceled.append(int(task_id, 16))
        self.update(int(task_id, 16), final=True, state=TaskState.CANCELED)

    def _task_turns(self, _agent, _context_id, *, task_id):
        return [{"message": {"parts": self.messages[int(task_id, 16) - 1]}}]

    def _task_spans(self, task_id):
        return [task_id, *self.subtasks]

    def _task_steps(self, _task_id):
        return self.steps

    def _blob_put(self, _upload, data, **_):
        self.blobs.append(data)
        return str(BlobRef("bafkrei" + "a" * 52, len(data)))

    def _secrets_remove(self, _name):
        self._secrets.clear()

    async def _keep_secret(self, name, value, **_):
        self._secrets.append(SimpleNamespace(name=name, value=value))

    async def _waiting(self, *, one_by_one):
        async for request in self._request_queue:
            yield request


class MemoryTelegram(FakeTelegram):
    """The fake of the Bot API, called without HTTP."""

    def __init__(self):
        super().__init__()
        self.server_close()
        self._pushed = Signal()

    def phone(self, user_id):
        return TelegramPhone(self, user_id)

    def push(self, **content):
        super().push(**content)
        self._pushed.notify()

    async def request(self, verb, _prefix, path, body=b"", media_type="application/json", **_):
        if verb == "GET":
            return 200, self.files[path.removeprefix("documents/")]
        arguments = arguments_of(media_type, body)
        is_long_poll = arguments.pop("timeout", 0)
        try:
            while not (result := self.call(path, arguments)) and is_long_poll:
                await self._pushed.wait()
        except ApiError as error:
            status, description, *_ = error.args
            return status, json.dumps({"ok": False, "description": description}).encode()
        return 200, json.dumps({"ok": True, "result": result}).encode()


class MemoryCore:
    """Delta Chat's core, with one chat. The stories in tests/stories use the real one."""

    CHAT = 7

    def __init__(self, directory):
        self.messages = []
        self.sent = []
        self.events, self._event_queue = trio.open_memory_channel(100)
        self._directory = directory

    def phone(self, user_id):
        return MemoryCorePhone(self, user_id)

    def add(self, **content):
        message = {
            **dict.fromkeys(("isInfo", "isForwarded", "hasHtml", "file", "quote")),
            **dict.fromkeys(("timestamp", "receivedTimestamp"), int(time.time())),
            "id": len(self.messages) + 1,
            "overrideSenderName": None,
            "showPadlock": True,
            "downloadState": "Done",
            "viewType": "Text",
            "state": 0,
            **content,
        }
        self.messages.append(message)
        self.events.send_nowait({"kind": "MsgsChanged", "chatId": self.CHAT})
        return message

    async def next_events(self):
        return [await self._event_queue.receive()]

    async def call(self, method, _account=None, *params):
        match method, params:
            case "get_message", [message_id]:
                return self.messages[message_id - 1]
            case "get_message_ids", _:
                return [message["id"] for message in self.messages]
            case "get_locations", _:
                places = [message for message in self.messages if message.get("hasLocation")]
                return [place | {"msgId": place["id"], "isIndependent": True} for place in places]
            case "get_contact", [user_id]:
                return {"id": user_id, "authName": "Ann", "address": "ann@mail.example"}
            case "create_chat_by_contact_id", [user_id]:
                self._recipient = user_id
            case "send_edit_request", [message_id, text]:
                old = next(sent for sent in self.sent if sent["id"] == message_id)
                self.sent.append(old | {"text": text, "edits": message_id})
            case "send_msg", [_, content]:
                message = self.add(fromId=1, text=content.get("text", ""))
                sent = message | {"to": self._recipient, "name": content.get("filename")}
                data = self._outgoing.read_bytes() if "file" in content else None
                self.sent.append(sent | {"data": data, "buttons": {}})
                return message["id"]
        return {
            "list_transports": [{"addr": "bot@mail.example"}],
            "get_all_account_ids": [1],
            "get_chat_securejoin_qr_code": "https://i.delta.chat/#invitation",
            "create_chat_by_contact_id": self.CHAT,
            "get_connectivity": 4_000,
        }.get(method)

    @property
    def _outgoing(self):
        return self._directory / "outgoing"

    def write_file(self, data):
        self._outgoing.write_bytes(data)
        return self._outgoing

    def read_file(self, path, _bytes_max):
        return path.encode()


class MemoryCorePhone:
    """A Delta Chat user, with the same methods as `TelegramPhone`."""

    def __init__(self, core, user_id):
        self._core = core
        self._user_id = user_id

    @property
    def received(self):
        return [sent for sent in self._core.sent if sent["to"] == self._user_id]

    def scan(self, _link):
        joined = {"kind": "SecurejoinInviterProgress", "progress": 1_000}
        self._core.events.send_nowait(joined | {"contactId": self._user_id})

    def send(self, text, *, reply_to=None, **content):
        quote = reply_to and {
            "messageId": reply_to["id"],
            "chatId": self._core.CHAT,
            "text": reply_to["text"][:500],
        }
        return self._core.add(fromId=self._user_id, text=text, quote=quote, **content)

    def forward(self, text, **content):
        return self.send(text, isForwarded=True, **content)

    def send_file(self, text, name, data, **content):
        file = {"file": data.decode(), "fileName": name, "fileMime": "", "fileBytes": len(data)}
        return self.send(text, **file, **content)

    def send_voice(self, data, *, size=None, is_forwarded=False, is_file=False, **content):
        file = {"file": data.decode(), "fileName": "a.m4a", "fileMime": "audio/mp4"}
        file |= {"fileBytes": size or len(data), "viewType": "Audio" if is_file else "Voice"}
        return self.send("", isForwarded=is_forwarded, **file, **content)

    def send_location(self, latitude, longitude):
        return self.send("", hasLocation=True, latitude=latitude, longitude=longitude)


class MemoryChat:
    """A channel named `phone`, with the phones of its owner and of a stranger."""

    def __init__(self, node, service, server, clock):
        self.node = node
        self.service = service
        self.owner = server.phone(OWNER)
        self.stranger = server.phone(STRANGER)
        self._clock = clock

    async def call(self, operation, *args, **kwargs):
        return await operation.function(self.service, *args, **kwargs)

    async def settle(self, seconds=5):
        """Let `seconds` pass in five steps, and wait until the channel has nothing left to do."""
        threads = trio.to_thread.current_default_thread_limiter()
        for _ in range(5):
            self._clock.jump(seconds / 5)
            await trio.testing.wait_all_tasks_blocked()
            while threads.borrowed_tokens:
                await trio.testing.wait_all_tasks_blocked(0.001)

    async def reply(self):
        """Return the latest message on the owner's phone, once the channel is idle."""
        await self.settle()
        return self.owner.received[-1]

    async def ask(self, *args, **info):
        """Open an approval request. Return its ID and its message."""
        return self.node.ask(*args, **info), await self.reply()

    async def add(self, messenger, **options):
        """Start pairing, and return the link."""
        credential = TOKEN if messenger == "telegram" else "mail.example"
        options = {"agent": "clerk", "name": "phone", "is_trusted": True} | options
        return (await self.call(operations.add, messenger, credential, **options)).link


@asynccontextmanager
async def unpaired_chat(monkeypatch, directory, clock, messenger):
    """Yield a `MemoryChat` whose node has no channel yet."""
    if messenger == "telegram":
        server = MemoryTelegram()
        monkeypatch.setattr(Telegram, "_request", server.request)
    else:
        server = MemoryCore(directory)
        core = "akshi_mesh.assistant.channels.deltachat.running_core"
        monkeypatch.setattr(core, lambda *_: nullcontext(server))
    with closing(empty_database(SCHEMA)) as database:
        node = RecordingNode(database, directory)
        service = RunningChannelService(node)
        async with trio.open_nursery() as nursery:
            await nursery.start(service.run)
            yield MemoryChat(node, service, server, clock)
            # A channel survives any error, so a test would not notice one otherwise.
            assert list(service.warnings()) == []
            nursery.cancel_scope.cancel()


@asynccontextmanager
async def paired_chat(monkeypatch, directory, clock, messenger="telegram", **options):
    """Yield a `MemoryChat` that the owner has paired."""
    async with unpaired_chat(monkeypatch, directory, clock, messenger) as chat:
        chat.owner.scan(await chat.add(messenger, **options))
        await chat.settle()
        await chat.call(operations.confirm, "phone", user=str(OWNER))
        await chat.settle()
        yield chat
