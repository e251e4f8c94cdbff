"""Play the week's owner and model. As a program, this also prints the chat."""

import json
import re
import threading
import time
from contextlib import contextmanager
from dataclasses import dataclass

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.schedule import operations as schedules
from akshi_mesh.features.task import operations as tasks
from tests.obedient_model import obedient_model
from tests.promises import world
from tests.stories.week import script
from tests.stories.week.household import LEASE, household


def tool_call(number, tool, arguments):
    function = {"name": tool, "arguments": json.dumps(arguments)}
    return {"tool_calls": [{"index": 0, "id": f"c{number}", "function": function}]}


def research(question, results):
    """Search, read the best result, and answer with its text."""
    if not results:
        return tool_call(0, "search", {"query": question})
    if len(results) == 1 and (url := re.search(r"http://\S+", results[0])):
        return tool_call(1, "read_page", {"url": url[0]})
    return {"content": re.sub(r"</?outside[^>]*>", "", results[-1])}


class Model:
    """The model of all three agents. It waits while `is_open` is clear.

    `finished` maps a turn to its last prompt and its tool results.
    """

    def __init__(self, turns=()):
        self.turns = turns
        self.finished = {}
        self.is_waiting = False
        self.is_open = threading.Event()
        self.is_open.set()

    def reply_to(self, messages):
        self.is_waiting = not self.is_open.is_set()
        assert self.is_open.wait(world.WAIT_S)
        start = max(at for at, message in enumerate(messages) if message["role"] == "user")
        request = str(messages[start]["content"])
        results = [message["content"] for message in messages[start:] if message["role"] == "tool"]
        if messages[0]["content"].startswith("You answer one question"):
            return research(request, results)
        turn = next((turn for turn in self.turns if turn.text in request), None)
        if turn is None:  # the documents agent, which gets the passages that it has found
            return {"content": " ".join(f"{page} [1]" for page in LEASE if page in str(messages))}
        if len(results) < len(turn.calls):
            call = turn.calls[len(results)]
            return tool_call(len(results), call.tool, call.arguments)
        self.finished[turn] = (json.dumps(messages, ensure_ascii=False), results)
        return {"content": turn.answer}


@contextmanager
def serving(model):
    """Yield the URL of a server for `model`."""
    with obedient_model() as server:
        server.reply_to = model.reply_to
        yield f"http://127.0.0.1:{server.server_port}/v1"


def as_shown(sent):
    """Return one of the bot's messages as text."""
    text = f"(file {sent['name']}, {len(sent['data'])} bytes)" if "data" in sent else sent["text"]
    buttons = " ".join(f"[{label}]" for label in sent.get("buttons", ()))
    return "\n".join(filter(None, ["(edited)" if "edits" in sent else "", text, buttons]))


class Owner:
    """Sends each message, allows whatever is asked, and checks the outcome."""

    def __init__(self, home, model, show):
        self.home = home
        self.phone = home.phone
        self.call = home.server.process.client.call
        self.model = model
        self.show = show
        self.asked = []  # the turn of each approval request
        self.failures = []
        self._read = 0
        self._turn = None
        self._unchecked = []  # the messages since the previous turn's answer

    def play(self, turn):
        self.show(f"\n>>> ({turn.how}) {turn.text}")
        self._turn = turn
        self._unchecked = []
        self.model.turns = [turn, *self.model.turns]
        getattr(self, turn.how)(turn)
        if turn.answer != script.QUIET:
            self._see("💬", turn.answer)
        prompt, results = self.model.finished.pop(turn)
        self._expect(turn.sees, prompt)
        for call, result in zip(turn.calls, results, strict=True):
            self._expect(call.returns, result)
        if turn.shows:
            self._see("⚙️", turn.shows)
        if turn.file:
            self._until(lambda: any(sent.get("name") == turn.file for sent in self._unchecked))

    def start_conversation(self):
        # Telegram dates a message to the second, and /new leaves only earlier posts behind.
        next_second = int(time.time()) + 1
        self._until(lambda: time.time() > next_second)
        self._unchecked = []
        self.phone.send("/new")
        self._see("⚙️", "Started a new conversation")

    def typed(self, turn):
        self.phone.send(turn.text)

    def photo(self, turn):
        self.home.send_photo(turn.text, (self.home.downloads / turn.extra).read_bytes())

    def document(self, turn):
        self.phone.send_file(turn.text, turn.extra, (self.home.downloads / turn.extra).read_bytes())

    def burst(self, turn):
        with self.phone.at_once():
            self.phone.send(turn.text)
            self.phone.send(turn.extra)

    def forward(self, turn):
        with self.phone.at_once():
            self.phone.send(turn.text)
            self.phone.forward(turn.extra)

    def interrupted(self, turn):
        """Send the next turn's message while the model works on this one."""
        self.model.is_open.clear()
        self.phone.send(turn.text)
        self._until(lambda: self.model.is_waiting)
        self.phone.send(turn.extra)
        self._until(lambda: not self.phone.server.updates)
        self.model.is_open.set()

    def already_sent(self, turn):
        pass

    def then_command(self, turn):
        self.phone.send(turn.text)
        self._see("💬", turn.answer)
        self.phone.send(turn.extra)

    def after_reminder(self, turn):
        self._trigger(turn.extra)
        self._see("💬", turn.extra)
        self.phone.send(turn.text)

    def run(self, turn):
        self.home.web.price = turn.extra or self.home.web.price
        task_id = self._trigger(turn.text)
        self._until(lambda: self.call(tasks.get, task_id)["final"])

    def _expect(self, wanted, text):
        if wanted not in text:
            self.failures.append(f"{self._turn.text!r}: {wanted!r} is not in {text[-1_000:]!r}")
            self.show(f"FAILED {self.failures[-1]}")

    def _trigger(self, text):
        (name,) = (info.name for info in self.call(schedules.list_) if info.text == text)
        return self.call(schedules.run, f"assistant/{name}").task

    def _see(self, sender, text):
        def has_arrived():
            # A confirmation does not repeat what its approval request has shown.
            texts = [sent["text"] for sent in self._unchecked]
            return any(shown.startswith(sender) and text in shown for shown in texts)

        self._until(has_arrived)

    def _until(self, claim):
        def holds():
            for sent in self.phone.received[self._read :]:
                self._read += 1
                self.show(as_shown(sent))
                if "edits" not in sent:
                    self._unchecked.append(sent)
                if sent.get("buttons"):
                    self.asked.append(self._turn)
                    self.phone.approve(sent)
            return claim()

        world.wait_until(holds, f"outcome of {self._turn and self._turn.text!r}")


def _check_what_is_left(home):
    assert (home.notes / "shopping.md").read_text().endswith("- bread\n- milk\n")
    assert script.CURRY in (home.notes / "Lentil curry.md").read_text()
    (bill,) = home.notes.rglob("*.pdf")
    assert bill.read_bytes() == (home.downloads / "bill.pdf").read_bytes()
    files = {sent["name"]: sent["data"] for sent in home.phone.received if "data" in sent}
    assert files["lease.pdf"] == (home.papers / "lease.pdf").read_bytes()
    facts = home.server.must("memory", "list", "--json").out
    assert len(facts.splitlines()) == 3, facts
    assert "birthday" not in facts
    assert not any(script.QUIET in sent["text"] for sent in home.phone.received)


@dataclass(frozen=True)
class Approvals:
    """How many approvals the week needed."""

    total: int
    in_runs: int
    for_documents: int


def replay(show=lambda _: None):
    """Replay the week, and pass each message to `show`. Fail if a request is not carried out."""
    model = Model()
    with serving(model) as url, household(url) as home:
        owner = Owner(home, model, show)
        for day in script.WEEK:
            runs = [turn for turn in day if turn.how == "run"]
            for turn in runs:
                owner.play(turn)
            owner.start_conversation()
            model.turns = day
            for turn in day[len(runs) :]:
                owner.play(turn)
        assert not owner.failures, owner.failures
        _check_what_is_left(home)
        requests = owner.call(approvals.list_, state="all")
        assert len(requests) == len(owner.asked), requests
        return Approvals(
            total=len(requests),
            in_runs=sum(turn.how == "run" for turn in owner.asked),
            for_documents=sum(home.desktop.did in str(request) for request in requests),
        )


if __name__ == "__main__":
    print(replay(print))
