"""Simulated agents, which execute a script of host calls taken from the task's message.

Every attempt gets the same message and so makes the same calls, like a real guest. Each journal
write has the unique text `LABEL/NUMBER`, where the label identifies the job. That lets the oracle
count how often each write happened.
"""

import json
from collections.abc import Generator
from dataclasses import dataclass, field
from typing import Any

from sandbox.errors import Fault
from sync.tasks.messages import Completed, Failed, Outcome, text_parts
from sync.tasks.states import TaskState

WAIT_MS = 120_000
STARTED = "started "  # Prefix of a function name that marks a concurrent call.
STUB = "https://stub.example"  # Never contacted. The oracle counts the requests to it.

Call = tuple[str, tuple[str | int, ...]]
Guest = Generator[Call, str | Fault, Outcome]


@dataclass(frozen=True, slots=True)
class Job:
    """The script that a simulated agent runs for one task, with a unique label."""

    label: str
    steps: tuple[GuestStep, ...]

    def to_json(self) -> dict[str, Any]:
        return {"label": self.label, "steps": [step.to_json() for step in self.steps]}

    @property
    def appends(self) -> int:
        return sum(step.verb == "append" for step in self.steps)

    def jobs(self) -> list[Job]:
        """Return this job and, recursively, all jobs that it sends to other agents."""
        found = [self]
        for step in self.steps:
            if step.job is not None:
                found += step.job.jobs()
        return found

    @property
    def fails(self) -> bool:
        return any(step.verb == "fail" for step in self.steps)


@dataclass(frozen=True, slots=True)
class GuestStep:
    """One step of a simulated agent's script. `verb` is an action such as "append" or "send"."""

    verb: str
    target: str = ""
    job: Job | None = field(default=None)

    def to_json(self) -> list[Any]:
        return [self.verb, self.target, self.job.to_json() if self.job else None]


def guest(text: str) -> Guest:
    """Act as a simulated agent: run the script in `text`, and return the task's outcome."""
    order = json.loads(text)
    label = order["label"]
    drawn = ""
    sent = list[str]()
    written = 0
    fetched = 0
    asked = 0
    for verb, target, job in order["steps"]:
        match verb:
            case "append":
                yield "journal.append", ("done", f"{label}/{written}")
                written += 1
            case "random":
                # The random bytes become part of the next subtask. If a replay returned different
                # bytes, it would send a different subtask, which the oracle detects.
                answer = yield "task.random", (8,)
                drawn = str(answer)
            case "now":
                answer = yield "task.now", ()
                drawn = str(answer)
            case "send":
                words = text_parts(json.dumps({**job, "drawn": drawn}))
                answer = yield "a2a.send", (target, words)
                if isinstance(answer, str):
                    sent.append(answer)
            case "wait":
                yield from _wait(sent)
            case "cancel":
                if sent:
                    yield "a2a.cancel", (sent[-1],)
            case "read":
                yield "journal.read", ("", 3)
            case "fetch":
                fetched += 1
                yield "http-fetch.fetch", request(f"{STUB}/{label}/{fetched}", "POST")
            case "gather":
                # The completion order also becomes part of the next subtask, to check that replay
                # preserves it.
                fetched += 1
                drawn = yield from _gather(f"{STUB}/{label}/{fetched}")
            case "progress":
                yield "task.progress", (f"{label} goes on",)
            case "ask":
                # Replies are unique and feed into the next question, so a wrong reply during replay
                # is detected.
                asked += 1
                answer = yield "task.ask", (text_parts(f"{label}?{asked} {drawn}"),)
                drawn = "" if isinstance(answer, Fault) else text_of(answer).rpartition("!")[2]
            case "fail":
                return Failed("guest-error", f"{label} was to fail")
            case _:
                raise AssertionError(f"no such step: {verb}")
    return Completed(text_parts(f"{label} is done"))


def request(url: str, method: str) -> tuple[str]:
    return (json.dumps({"url": url, "method": method}),)


def _gather(url: str) -> Generator[Call, str | Fault, str]:
    """Make two concurrent requests, and return their call numbers in completion order."""
    for letter, method in (("a", "POST"), ("b", "GET")):
        yield f"{STARTED}http-fetch.fetch", request(url + letter, method)
    first = yield "task.next", (WAIT_MS,)
    yield "task.progress", (f"{first} has ended",)
    second = yield "task.next", (WAIT_MS,)
    return f"{first} {second}"


def _wait(sent: list[str]) -> Generator[Call, str | Fault]:
    """Wait for all subtasks in `sent` to finish, replying to any questions that they ask."""
    while sent:
        answer = yield "a2a.wait", (json.dumps(sent), WAIT_MS)
        if isinstance(answer, Fault) or answer == "null":
            return
        task = json.loads(answer)
        if task["status"]["state"] == TaskState.INPUT_REQUIRED:
            question = task["status"]["message"]["parts"][0]["text"]
            yield "a2a.send", (task["id"], text_parts(f"{question}!agent"))
        else:
            sent.remove(task["id"])


def text_of(message: str) -> str:
    """Return the text of an A2A Message."""
    text: str = json.loads(message)["parts"][0]["text"]
    return text
