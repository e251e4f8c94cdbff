"""Replay bench/recorded_week.json on a real node, with a fake Telegram and the recorded replies.

As a program, this prints the chat. `--ask-less` turns that setting on.
"""

import json
import sys
import threading
import time
from collections import Counter, defaultdict, deque
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from akshi_mesh.assistant.channels.rendering import AGENT_MARK, NODE_MARK
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.schedule import operations as schedules
from akshi_mesh.features.task import operations as tasks
from testnet.processes import NodeProcess
from tests.akshi_mesh.assistant.channels.fake_telegram import TOKEN, TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.channels.world import pair_conversational
from tests.promises import world
from tests.sandbox.builtin.pdf_files import write_pdf
from tests.stories.week import shifted_node
from tests.stories.week.replay import as_shown, research, serving, tool_call
from tests.stories.week.website import website

WEEK = json.loads((Path(__file__).parents[3] / "bench" / "recorded_week.json").read_text())
CLEAN_PROMPT = "[Your earlier answers and all files are hidden."
OFFERED = "Nothing was done yet"
FARE_DROPS = "2027-01-08T08:00"
QUIET_S = 0.3  # without a new message, after which the node has nothing more to send


def _delta(reply):
    if "text" in reply:
        return {"content": reply["text"]}
    calls = [
        tool_call(number, call["name"], call["arguments"])["tool_calls"][0] | {"index": number}
        for number, call in enumerate(reply["calls"])
    ]
    return {"tool_calls": calls}


class RecordedModel:
    """Answers each prompt with the next recorded reply of the same agent.

    Attributes:
        prompts: The number of prompts for each message, without those of scheduled runs.
        refusals: The tool results that report a failure, with the number of their message.
    """

    def __init__(self, show):
        self.show = show
        self.prompts = Counter()
        self.refusals = []
        self._entry = {}
        self._last_calls = []
        self._replies = defaultdict(deque)
        self._changed = threading.Condition()

    def begin(self, entry):
        with self._changed:
            self._entry = entry
            for reply in entry["replies"]:
                self._replies[reply["agent"]].append(reply)
            self._changed.notify_all()

    @property
    def is_done(self):
        return not any(self._replies.values())

    def reply_to(self, messages):
        start = max(at for at, message in enumerate(messages) if message["role"] == "user")
        request = str(messages[start]["content"])
        results = [message["content"] for message in messages[start:] if message["role"] == "tool"]
        with self._changed:
            if messages[0]["content"].startswith("You answer one question"):
                self.prompts[self._entry.get("n")] += 1
                return self._research(request, results)
            if not any(text in request for text in self._entry.get("texts", ())):
                # In the recording, some runs overlapped the next message.
                assert self._changed.wait_for(lambda: self._replies["scheduled_run"], world.WAIT_S)
                return _delta(self._replies["scheduled_run"].popleft())
            self.prompts[self._entry["n"]] += 1
            if request.startswith(CLEAN_PROMPT):
                calls = self._entry.get("offer", {}).get("calls")
                return _delta({"calls": calls} if calls else {"text": "NO"})
            reply = self._next_reply(results[-len(self._last_calls) :] if results else [])
            self._last_calls = reply.get("calls", [])
            return _delta(reply)

    def _research(self, question, results):
        if self._replies["research"]:
            return _delta(self._replies["research"].popleft())
        return research(question, results)  # for an offer that replaces reading pages

    def _next_reply(self, results):
        """Return the assistant's reply to the `results` of its last calls."""
        outcomes = list(zip(self._last_calls, results, strict=False))
        for call, result in outcomes:
            self.show(f"    {call['name']}: {result[:200]!r}")
        if offered := [call for call, result in outcomes if result.startswith(OFFERED)]:
            offer = self._entry["offer"]
            return {"calls": offer["calls"] if offer["is_taken"] else offered}
        refusals = [
            (self._entry["n"], call["name"])
            for call, result in outcomes
            if result.startswith(("Not called", "It did not happen", "The tool failed"))
        ]
        self.refusals += refusals
        return self._replies["assistant"].popleft()


@dataclass(frozen=True)
class Week:
    """What a replay needed. The counters are keyed by the number of the owner's message.

    Attributes:
        calls: The calls that needed approval.
        requests: The messages that asked for those approvals.
        prompts: The prompts of the assistant and its research agent, including clean prompts.
        from_node: The node's messages, including requests but not edits.
        node_chars: The characters in those messages.
        from_assistant: The answers, reminders, reports and files.
        kept: The notes and schedules at the end.
    """

    calls: int
    requests: Counter
    prompts: Counter
    from_node: int
    node_chars: int
    from_assistant: int
    kept: tuple


class Owner:
    """Moves the clock, sends each message, and allows whatever is asked."""

    def __init__(self, node, phone, model, clock):
        self.call = node.process.client.call
        self.downloads = node.home.parent
        self.phone = phone
        self.model = model
        self.clock = clock
        self.requests = Counter()
        self._number = None
        self._read = len(phone.received)
        self._heard_s = 0.0

    def play(self, entry):
        self._number = entry.get("n")
        self.model.show(f"\n>>> {entry['at']} {self._number or ''} {entry.get('texts', '')}")
        self.model.begin(entry)
        ahead_s = self.clock.advance_to(entry["at"])
        start = self._read
        if "texts" in entry:
            self._send(entry, age_s=-ahead_s)
            self._until(lambda: self.model.is_done)
            self._until(lambda: not self.call(tasks.list_, state="open", limit=1))
            self._until(lambda: any(map(_is_from_assistant, self.phone.received[start:])))
        else:
            self._until(lambda: self.model.is_done and not self._has_due(time.time() + ahead_s))
        self._heard_s = time.monotonic()
        self._until(lambda: time.monotonic() > self._heard_s + QUIET_S)

    def _has_due(self, now_s):
        times_ms = [info.next_ms for info in self.call(schedules.list_) if info.next_ms]
        return any(due_ms <= now_s * 1_000 for due_ms in times_ms)

    def _send(self, entry, *, age_s):
        if name := entry.get("file"):
            _write(self.downloads / name, WEEK["attachments"][name])
            data = (self.downloads / name).read_bytes()
            self.phone.send_file(entry["texts"][0], name, data, age_s=age_s)
            return
        with self.phone.at_once():
            for text in entry["texts"]:
                self.phone.send(text, age_s=age_s)
            if "forwarded" in entry:
                self.phone.forward(entry["forwarded"], age_s=age_s)

    def _until(self, claim):
        def holds():
            for sent in self.phone.received[self._read :]:
                self._read += 1
                self._heard_s = time.monotonic()
                self.model.show(as_shown(sent))
                if sent["text"].startswith(f"{NODE_MARK}Approval needed"):
                    self.requests[self._number] += 1
                    self.phone.approve(sent)
            return claim()

        world.wait_until(holds, f"outcome of message {self._number}")


class Clock:
    """The clock of a `shifted_node`."""

    def __init__(self, path):
        self.path = path
        self._ahead_s = int(datetime.fromisoformat(WEEK["log"][0]["at"]).timestamp() - time.time())
        path.write_bytes(shifted_node.OFFSET.pack(self._ahead_s))

    def advance_to(self, moment):
        """Move the clock forward to `moment`. Return how far it is ahead of the real time."""
        wanted_s = int(datetime.fromisoformat(moment).timestamp() - time.time()) + 1
        self._ahead_s = max(self._ahead_s, wanted_s)
        with self.path.open("r+b") as file:
            file.write(shifted_node.OFFSET.pack(self._ahead_s))
        return self._ahead_s


def _is_from_assistant(sent):
    return sent["text"].startswith(AGENT_MARK) or "data" in sent


def _write(path, text):
    if path.suffix == ".pdf":
        write_pdf(path, *text.split("\n"))
    else:
        path.write_text(text)


@contextmanager
def _assistant(notes, model_url, web, clock, *, ask_less):
    """Set up a node as the recording did, and yield it while it runs."""
    proxy = f'[proxy]\nurl = "{web.url}"\nresolves = true\n'
    node = world.node(notes.parent, "server", proxy, process=NodeProcess)
    node.process.command = (sys.executable, "-I", shifted_node.__file__, str(clock.path))
    prices = ("--price-in", "3.00USD", "--price-out", "15.00USD")
    node.must(
        "models", "add", model_url, "--name", "m", "--model", "m", "--no-key", "--no-test", *prices
    )
    node.must("agents", "add", "assistant", "--labels", "--budget", "2.00USD")
    node.must("agents", "web", "assistant", "--search", web.url)
    node.must("agents", "allow", "assistant", f"filesystem:{notes}", "--write")
    node.must("memory", "on", "assistant", "--shared")
    with world.running(node):
        node.process.client.call(agents.configure, "assistant", timezone=WEEK["timezone"])
        node.process.client.call(agents.change_labels, "assistant", ask_less=ask_less)
        yield node


def replay(*, ask_less, show=lambda _: None):
    """Replay the week, and pass each message to `show`."""
    model = RecordedModel(show)
    with (
        world.directory() as directory,
        serving(model) as url,
        website(WEEK["pages"]) as web,
        fake_telegram() as api,
    ):
        notes = directory / "akshi-notes"
        notes.mkdir()
        for name, text in WEEK["notes"].items():
            _write(notes / name, text)
        clock = Clock(directory / "clock")
        with _assistant(notes, url, web, clock, ask_less=ask_less) as node:
            phone = TelegramPhone(api)
            pair_conversational(node, phone, "telegram", TOKEN, agent="assistant", api_url=api.url)
            owner = Owner(node, phone, model, clock)
            start = len(phone.received)
            calls = set()  # the node deletes old requests
            for entry in WEEK["log"]:
                web.price = 189 if entry["at"] < FARE_DROPS else 149
                owner.play(entry)
                calls.update(info["id"] for info in owner.call(approvals.list_, state="all"))
            messages = [sent for sent in phone.received[start:] if "edits" not in sent]
            notices = [sent["text"] for sent in messages if sent["text"].startswith(NODE_MARK)]
            texts = {path.name: path.read_text() for path in notes.glob("*.md")}
            assert api.violations == []
            assert model.refusals == [(30, "edit_note")], model.refusals  # as in the recording
            return Week(
                calls=len(calls),
                requests=owner.requests,
                prompts=model.prompts,
                from_node=len(notices),
                node_chars=sum(map(len, notices)),
                from_assistant=sum(map(_is_from_assistant, messages)),
                kept=(texts, sorted(info.text for info in owner.call(schedules.list_))),
            )


if __name__ == "__main__":
    print(replay(ask_less="--ask-less" in sys.argv, show=print))
