"""The real gate, labels and note service over a temporary folder, without a process."""

import itertools
import json
from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace

import trio

from akshi_mesh.assistant.documents.notes.service import NoteService
from akshi_mesh.assistant.documents.service import TABLES
from sandbox.agents.attempt import Attempt
from sandbox.capabilities.labels import LabelStep, TaskLabel
from sandbox.errors import Fault
from sandbox.hostcall import Call
from sandbox.rules.approvals import ApprovalDenied, Approved
from sandbox.rules.labels import CLEAN, Label, LabelRules
from sync.tasks.schema import SCHEMA
from tests.databases import empty_database
from tests.sandbox.fakes import FakeNode, spec, task

WEB = Label.from_outside("https://a.example")
BOTH = WEB | Label.unknown("files:/papers")


class Desk:
    """A writable folder. `asked` has the approval requests, which are denied unless `approves`."""

    def __init__(self, directory, database=None):
        self.folder = directory / "notes"
        self.folder.mkdir()
        self.database = database or empty_database([*SCHEMA, *TABLES])
        self.node = FakeNode()
        self.asked, self.confirmed, self.others = [], [], []
        self.approves, self.is_owner = False, True
        self.open_to_others = set()
        self.while_asking = lambda: None
        roots = (str(self.folder),)
        self.spec = spec(filesystem_allowed=roots, filesystem_writable=roots, labels=LabelRules())
        self._numbers = itertools.count(1)
        self.restart()

    def restart(self):
        """Replace everything that a node holds in memory."""
        ports = SimpleNamespace(memory=self, confirmations=self, blobs=None, labels=None)
        home = str(self.folder / "home")
        self.notes = NoteService(
            self.database,
            ports,
            home,
            lambda: [self.spec, *self.others],
            lambda _: b"key",
            lambda name: name in self.open_to_others,
        )

    def turn(self, typed="", label=CLEAN, *, parts=(), metadata=None, is_attended=False):
        """Start a task whose conversation has `label`."""
        message = {"parts": [*([{"text": typed}] if typed else []), *parts], "metadata": metadata}
        run = task(next(self._numbers), message_json=json.dumps(message), is_attended=is_attended)
        return Turn(self, run, label)

    async def undo(self):
        return await self.notes.undo(self.spec.name)

    def files(self):
        paths = (path for path in self.folder.rglob("*") if path.is_file())
        return {str(path.relative_to(self.folder)): path.read_bytes() for path in paths}

    @contextmanager
    def transaction(self, *, durable=False):
        with self.database.transaction():
            yield

    async def flushed(self):
        await trio.lowlevel.checkpoint()

    def confirm(self, _task, _sentence, quote):
        self.confirmed.append(quote)

    def confirm_undoable(self, _task_id, change):
        self.confirmed.append(change.whole or change.quote)

    async def ask(self, question):
        self.asked.append(json.loads(question.request)[1:-1])
        self.while_asking()
        return Approved("approval") if self.approves else ApprovalDenied("")

    def consume(self, approval, subject, *, now_ms):
        pass


class Turn:
    """One attempt at a task. Its calls return "done", or the code of their fault."""

    def __init__(self, desk, run, label):
        self._desk, self.run, self._label = desk, run, label
        self._numbers = itertools.count()
        trackers = []
        labels = SimpleNamespace(
            follow=lambda _, tracker: trackers.append(tracker),
            current=lambda _: trackers[-1].label,
            of_task=lambda _: TaskLabel(label, (LabelStep("history"),)),
            of_origin=lambda *_: None,
            sender=lambda _: "",
            keep=lambda *_: None,
        )
        owner = SimpleNamespace(permissions=lambda _: (), is_owner=lambda _: desk.is_owner)
        host = desk.node.host_context()
        host.ports = replace(
            host.ports, notes=desk.notes, labels=labels, approvals=desk, permissions=owner
        )
        self._attempt = Attempt(host.agent_context(desk.spec), run)
        self.why = ""

    @property
    def label(self):
        return self._attempt.context.tracker.label

    @property
    def id(self):
        return self.run.id

    def again(self):
        """Return the next attempt at this task, after a restart."""
        self._desk.restart()
        return Turn(self._desk, self.run, self._label)

    async def call(self, function, *arguments):
        answer = await self._attempt.answer(Call.of_guest(next(self._numbers), function, arguments))
        self.answer = answer
        self.why = answer.why if isinstance(answer, Fault) else ""
        return str(answer.code) if isinstance(answer, Fault) else "done"

    async def _post(self, function, **body):
        url = f"http://assistant.akshi.internal/{function}"
        request = {"url": url, "method": "POST", "body": json.dumps(body)}
        return await self.call("http-fetch.fetch", json.dumps(request))

    async def append(self, path, text, **options):
        return await self._post("append-note", path=path, text=text, **options)

    async def edit(self, path, old="", new="", **options):
        return await self._post("edit-note", path=path, old=old, new=new, **options)

    async def keep(self, name):
        return await self._post("keep-file", name=name)

    async def read(self, name):
        return await self.call("filesystem.read-file", f"/notes/{name}")
