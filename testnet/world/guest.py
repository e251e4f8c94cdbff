"""Simulated agents: scripts of host calls that are read from the task's message.

All attempts of a task get the same message, so they make the same calls, like a real guest. Effects
are counted by their text: `LABEL/NUMBER`, where the label names one piece of work in the whole
world.
"""

import json
from collections.abc import Generator
from dataclasses import dataclass, field
from typing import Any

from sandbox.errors import Fault
from sync.tasks.messages import Completed, Failed, Outcome, text_parts
from sync.tasks.states import TaskState

WAIT_MS = 120_000
STARTED = "started "  # before the function of a call that the guest does not wait for
STUB = "https://stub.example"  # an external server that counts its requests

Call = tuple[str, tuple[str | int, ...]]
Guest = Generator[Call, str | Fault, Outcome]


@dataclass(frozen=True, slots=True)
class Job:
    """One piece of work, with the steps of its agent."""

    label: str
    steps: tuple["GuestStep", ...]

    def to_json(self) -> dict[str, Any]:
        return {"label": self.label, "steps": [step.to_json() for step in self.steps]}

    @property
    def appends(self) -> int:
        return sum(step.verb == "append" for step in self.steps)

    def jobs(self) -> list["Job"]:
        """Return this piece of work and all that it starts."""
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
    """One step of a script; `verb` is a host call such as append or send, or fail."""

    verb: str
    target: str = ""
    job: Job | None = field(default=None)

    def to_json(self) -> list[Any]:
        return [self.verb, self.target, self.job.to_json() if self.job else None]


def guest(text: str) -> Guest:
    """Run the script in `text`, and return its outcome."""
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
                # The random bytes go into the next task, so a second attempt with other bytes would
                # send another task than the first.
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
                yield "http-fetch.fetch", _request(f"{STUB}/{label}/{fetched}", "POST")
            case "gather":
                # The order of the ends goes into the next task, like random bytes.
                fetched += 1
                drawn = yield from _gather(f"{STUB}/{label}/{fetched}")
            case "progress":
                yield "task.progress", (f"{label} goes on",)
            case "ask":
                # Each reply is another text, so a second attempt with another would ask otherwise.
                asked += 1
                answer = yield "task.ask", (text_parts(f"{label}?{asked} {drawn}"),)
                drawn = "" if isinstance(answer, Fault) else text_of(answer).rpartition("!")[2]
            case "fail":
                return Failed("guest-error", f"{label} was to fail")
            case _:
                raise AssertionError(f"no such step: {verb}")
    return Completed(text_parts(f"{label} is done"))


def _request(url: str, method: str) -> tuple[str]:
    return (json.dumps({"url": url, "method": method}),)


def _gather(url: str) -> Generator[Call, str | Fault, str]:
    """Make two requests side by side, and return the order in which they end."""
    for letter, method in (("a", "POST"), ("b", "GET")):
        yield f"{STARTED}http-fetch.fetch", _request(url + letter, method)
    first = yield "task.next", (WAIT_MS,)
    yield "task.progress", (f"{first} has ended",)
    second = yield "task.next", (WAIT_MS,)
    return f"{first} {second}"


def _wait(sent: list[str]) -> Generator[Call, str | Fault, None]:
    """Wait for all the sent tasks, in the order in which they end; reply to their questions."""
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
