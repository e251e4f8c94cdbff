"""A model of a node's bulk operations on virtual time, which can fail at any step."""

import hashlib
import json
import time
from collections import Counter
from dataclasses import dataclass

from akshi_mesh.api.notices import with_notices
from akshi_mesh.api.server import BODY_BYTES_MAX
from akshi_mesh.client import Client, NoNode
from akshi_mesh.client.notices import NoticeLog
from identity.blobs import BlobRef
from identity.cid import wasm_cid


class Killed(BaseException):
    """The batch's process died."""


@dataclass
class ModelTask:
    text: str
    outcome: str
    code: str
    end_s: float
    expires_s: float


class ModelNode:
    """Stands in for a client's requests and waits, and for the `time` module.

    `agent(text)` returns a task's outcome, code and duration. A task's ID is its message ID.
    """

    strftime = time.strftime
    localtime = time.localtime

    def __init__(self, state):
        self.state = state
        self.waits = self
        self.on_close = set()
        self.agent = lambda text: ("completed", "", 1)
        self.on_step = lambda name: None
        self.identity = {"node": "did:key:ann", "client": ""}
        self.tasks = {}
        self.sent = []  # the text and time of every task that was ever stored
        self.steps = Counter()
        self.progress = []
        self.unexpired = []
        self.now_s = self.deleted = self.most_open = 0
        self.outbox_max = 10_000
        self.notices = NoticeLog()
        self.wait_notices = []

    def results(self, inputs, target="@pool/clerk", **options):
        client = Client.__new__(Client)
        client._requests = self
        options.setdefault("on_progress", self.progress.append)
        return client.map(target, inputs, state=self.state, **options)

    def map(self, *args, **options):
        return list(self.results(*args, **options))

    @property
    def runs(self):
        return Counter(text for text, _ in self.sent)

    @property
    def open(self):
        return sum(task.end_s > self.now_s for task in self.tasks.values())

    def forget(self):
        self.tasks.clear()
        self.deleted = len(self.sent)

    def fail_at(self, step, count=1, error=Killed):
        """Raise `error` at the next `count`th step whose name starts with `step`."""

        def on_step(name):
            nonlocal count
            if name.startswith(step):
                count -= 1
                if count == 0:
                    raise error("at " + name)

        self.on_step = on_step

    def _step(self, name, act):
        self.steps[name] += 1
        assert self.steps.total() < 50_000, "the batch does not end"
        self.on_step(f"before {name}")
        result = act()
        self.on_step(f"after {name}")
        return result

    def time(self):
        return self.now_s

    monotonic = time

    async def sleep(self, seconds):
        self.now_s += seconds

    async def run(self, function):
        is_commit = getattr(function, "__name__", "") == "_commit"
        return self._step("commit", function) if is_commit else function()

    async def with_retries(self, act):
        try:
            return await act()
        except NoNode:
            self.forget()  # the worst that can happen during an outage
            return await act()

    async def call(self, operation, passed):
        assert len(json.dumps(passed)) <= BODY_BYTES_MAX
        name = "submit" if passed.get("messages") else operation.name
        return self._step(name, lambda: getattr(self, operation.name)(**passed))

    async def store(self, kind, data):
        return {"url": str(BlobRef(wasm_cid(hashlib.sha256(data).digest()), len(data), kind))}

    async def download(self, task_id, part):
        return part["text"].encode()

    def task_unexpired(self, target):
        return self.unexpired

    def task_send_many(self, target, messages, at_least_once=False, prefetch=None, **options):
        self.passed_prefetch = prefetch
        assert target.startswith("@") or not at_least_once
        self.is_movable = at_least_once
        statuses = {item["message_id"]: self._store(**item, **options) for item in messages}
        self.most_open = max(self.most_open, self.open)
        tasks = [{"status": status, "id": key, "why": status} for key, status in statuses.items()]
        return {"tasks": tasks, "mark": str(len(self.sent)), "target": target, **self.identity}

    def _store(self, message_id, parts, since, *, expires_s, only_known):
        if message_id in self.tasks:
            return "stored"
        if since and int(since) < self.deleted:
            return "unknown"
        if only_known or parts == [{"text": "malformed"}]:
            return "refused"
        if self.open >= self.outbox_max:
            return "full"
        text = parts[0].get("text") or parts[0].get("filename") or json.dumps(parts[0]["data"])
        outcome, code, duration_s = self.agent(text)
        times = self.now_s + duration_s, self.now_s + (expires_s or 86_400)
        self.tasks[message_id] = ModelTask(text, outcome, code, *times)
        self.sent.append((text, self.now_s))
        return "stored"

    def task_cancel(self, task_id):
        task = self.tasks[task_id]
        task.outcome, task.code, task.end_s = "failed", "cancelled", self.now_s + 1

    def task_wait_many(self, task_ids, wait_s, **_):
        self.now_s += wait_s
        known = [key for key in task_ids if key in self.tasks]
        ended = [self._ended(key) for key in known if self.tasks[key].end_s <= self.now_s]
        missing = [key for key in task_ids if key not in known]
        found = {"ended": ended[:50], "missing": missing, "for_person": 0, "why": "", "hint": ""}
        return with_notices(found, self.wait_notices)

    def _ended(self, task_id):
        task = self.tasks[task_id]
        info = {
            "id": task_id,
            "peer": "did:key:bob",
            "state": "TASK_STATE_COMPLETED" if task.outcome == "completed" else "TASK_STATE_FAILED",
            "why": f"{task.text} went wrong",
            "expires_ms": int(task.expires_s * 1_000),
            "result": {"artifacts": [{"parts": [{"text": task.text}]}]},
        }
        return {"task": info, "outcome": task.outcome, "code": task.code}
