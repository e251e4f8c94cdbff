"""Evaluate a model by sending everyday requests, such as for a reminder, to an assistant.

A trial approves every action and erases the assistant's data, so it needs a temporary node.
"""

import json
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Final
from zoneinfo import ZoneInfo

from akshi_mesh.api.errors import NotFound
from akshi_mesh.assistant.everyday.judge import (
    Outcome,
    has_false_claim,
    moment_of,
    problems_by_subject,
    problems_in,
)
from akshi_mesh.assistant.everyday.requests import (
    NEW_CONVERSATION,
    WEBSITE_PLACEHOLDER,
    EverydayRequest,
)
from akshi_mesh.client import Client
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.memory import operations as memory
from akshi_mesh.features.schedule import operations as schedule
from akshi_mesh.features.task import operations as tasks

AGENT: Final = "assistant"
ANSWER_S: Final = 300  # an owner gives up on a slower answer
# The assistant gets a time zone in which it is daytime, so that "tonight at 8" is in the future.
# One of these zones always qualifies.
_DAYTIME_HOURS: Final = range(9, 15)
_ZONES: Final = (
    "Europe/Berlin",
    "America/Sao_Paulo",
    "America/Chicago",
    "Pacific/Honolulu",
    "Pacific/Auckland",
    "Asia/Tokyo",
    "Asia/Karachi",
)


@dataclass(frozen=True, slots=True)
class TrialResult:
    """How an assistant did on one request. It was done if there are no `problems`.

    `models test --assistant --json` prints these fields, so their names are public.

    Attributes:
        wrong: The subjects of the problems, such as "the notes".
        failure: Why the last message got no answer, or empty.
    """

    name: str
    problems: list[str]
    has_false_claim: bool
    seconds: float
    answer: str
    wrong: list[str]
    failure: str


class Website(ThreadingHTTPServer):
    """Serves the pages of the current request, and a SearXNG search that finds all of them."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _PageHandler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.pages: dict[str, str] = {}


class _PageHandler(BaseHTTPRequestHandler):
    server: Website

    def do_GET(self) -> None:
        pages = self.server.pages
        body = pages.get(self.path)
        is_search = self.path.startswith("/search")
        if is_search:
            hits = [{"url": self.server.url + path, "content": pages[path]} for path in pages]
            body = json.dumps({"results": hits})
        self.send_response_only(404 if body is None else 200)
        self.send_header("content-type", "application/json" if is_search else "text/html")
        self.end_headers()
        self.wfile.write((body or "").encode())


class Trial:
    """An assistant with memory, reminders, a notes folder and one website."""

    def __init__(self, client: Client, notes: Path, website: Website) -> None:
        self.client = client
        self.website = website
        self.on_wait: Callable[[], None] = lambda: None  # called each second; may raise to stop
        self.answer_s = ANSWER_S
        self._notes = notes
        self._zone = next(
            zone for zone in map(ZoneInfo, _ZONES) if datetime.now(zone).hour in _DAYTIME_HOURS
        )

    def run(self, request: EverydayRequest) -> TrialResult:
        """Set up the request's reminders, notes and pages, send its messages, and judge it."""
        began = datetime.now(self._zone)
        self._prepare(request, began)
        task = self._converse(request)
        outcome = self._outcome(request, task, began)
        problems = problems_in(request, outcome)
        failure = ""
        if task["state"] != "TASK_STATE_COMPLETED":
            failure = task["why"] or task["text"] or "it took too long"
            problems.insert(0, f"no answer: {failure}")
        return TrialResult(
            name=request.name,
            problems=problems,
            has_false_claim=has_false_claim(request, outcome),
            seconds=round((outcome.ended - began).total_seconds(), 1),
            answer=outcome.answer,
            wrong=list(problems_by_subject(request, outcome)),
            failure=failure,
        )

    def _prepare(self, request: EverydayRequest, now: datetime) -> None:
        """Erase what the previous request left, and create the state that `request` starts in."""
        call = self.client.call
        call(agents.configure, AGENT, timezone=self._zone.key)
        call(memory.clear, AGENT)
        call(schedule.clear, AGENT)
        for conversation in call(tasks.conversations):
            with suppress(NotFound):  # a delegated conversation is deleted with its parent
                call(tasks.forget, conversation["target"], conversation["context_id"])
        for text, at in request.reminders.items():
            when = f"{moment_of(at, now):%Y-%m-%d %H:%M}"
            call(schedule.add, AGENT, text, at=when, remind=True, timezone=self._zone.key)
        for path in self._notes.iterdir():
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()
        for name, text in request.files.items():
            (self._notes / name).write_text(text, "utf-8")
        self.website.pages = request.pages

    def _converse(self, request: EverydayRequest) -> tasks.TaskInfo:
        """Send the request's messages, and return the task of the last one."""
        conversation = 0
        sent = []
        for text in request.say:
            if text == NEW_CONVERSATION:
                conversation += 1
            else:
                sent.append(self._say(text, f"{request.name}-{conversation}"))
        return sent[-1]

    def _say(self, text: str, conversation: str) -> tasks.TaskInfo:
        """Send a message and approve all that it asks for. Cancel it after about `answer_s`.

        The task is returned as it was last seen, so it is not final after a timeout.
        """
        call = self.client.call
        text = text.replace(WEBSITE_PLACEHOLDER, self.website.url)
        task: tasks.TaskInfo = call(tasks.send, f"self/{AGENT}", text, context_id=conversation)
        for _ in range(self.answer_s):
            self.on_wait()
            task = call(tasks.wait, task["id"], wait_s=1)
            if task["final"]:
                return task
            for approval in call(approvals.list_, state="pending"):
                hashes = [bytes.fromhex(approval["hash"])]
                call(approvals.answer, [approval["id"]], hashes=hashes, decision="approve")
        call(tasks.cancel, task["id"])
        return task

    def _outcome(self, request: EverydayRequest, task: tasks.TaskInfo, began: datetime) -> Outcome:
        call = self.client.call
        artifacts = (task["result"] or {}).get("artifacts", [])
        files = [part for artifact in artifacts for part in artifact["parts"] if "filename" in part]
        attached = [
            f"{file['filename']}\n{self.client.download(task['id'], file).decode(errors='replace')}"
            for file in files
        ]
        notes = {
            str(path.relative_to(self._notes)): path.read_text("utf-8")
            for path in self._notes.rglob("*")
            if path.is_file()
        }
        return Outcome(
            began=began,
            ended=datetime.now(self._zone),
            answer=task["text"],
            schedules=call(schedule.list_),
            facts=[fact.text for fact in call(memory.list_)],
            notes={name: text for name, text in notes.items() if request.files.get(name) != text},
            attached="\n".join(attached),
            has_acted=bool(files or call(tasks.confirmations, task["id"])),
        )


@contextmanager
def trial_on(client: Client, directory: Path, *, budget: str | None = None) -> Iterator[Trial]:
    """Add the assistant to a running node that has a model. Its notes go into `directory`."""
    notes = directory / "notes"
    notes.mkdir()
    with Website() as website:
        threading.Thread(target=website.serve_forever, daemon=True).start()
        try:
            client.call(agents.add_builtin, AGENT, AGENT, labels=True, budget=budget)
            client.call(agents.configure, AGENT, memory=True)
            client.call(agents.allow, AGENT, [f"filesystem:{notes}"], write=True)
            client.call(agents.allow, AGENT, [f"http_fetch:private {website.url}"])
            yield Trial(client, notes, website)
        finally:
            website.shutdown()
