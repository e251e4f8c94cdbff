"""A task's label grows with everything it reads, and is stored before anything depends on it."""

import json
from types import SimpleNamespace

import pytest

from sandbox.agents import labelling
from sandbox.agents.labelling import LabelTracker
from sandbox.capabilities.labels import DATABASE, JOURNAL, LabelStep, TaskLabel
from sandbox.errors import FaultCode, PortRefused
from sandbox.rules.labels import ATTACHMENT, CLEAN, Carrier, Egress, Flow, Label, LabelRules, Reach
from sandbox.rules.origins import UNTYPED
from sandbox.runtimes.base import ProcessLabel
from tests.sandbox.fakes import task

NOTES, WEB = Label.unknown("files:/notes"), Label.from_outside("https://a.example")
CALL = SimpleNamespace(name="http.get", target="https://a.example/x?d=940")
WHAT = "http.get https://a.example/x"
ID = task().id


class Port:
    """An in-memory label store. Every other source gets a label with its own name."""

    def __init__(self, sender="", stored=None):
        self.kept, self.stores, self.followed = [], {}, {}
        self.follow = self.followed.__setitem__
        self.sender, self.of_task = lambda _: sender, lambda _: stored
        self.of_history = lambda *_: Label.unknown("history")
        self.of_subtask = lambda *_: Label.unknown("subtask")
        self.of_message = lambda *_, reply: Label.unknown(f"message {reply}")

    def keep(self, task_id, state):
        self.kept.append((task_id, state))

    def of_store(self, _agent, store):
        return self.stores.setdefault(store, CLEAN)

    def mark(self, _agent, store, label):
        self.stores[store] = label


def message(*parts):
    return json.dumps(
        {"parts": [{"text": part} if isinstance(part, str) else part for part in parts]}
    )


def tracker_of(port, *parts, rules=None):
    spec = SimpleNamespace(labels=rules, repository_name="shop", world=None)
    return LabelTracker(task(message_json=message(*parts)), port, lambda: spec)


def get(word):
    return Egress(Reach.LOOKS, "https://a.example", is_reading=True, values=(word,))


@pytest.mark.parametrize(
    ("sender", "part", "label"),
    [
        ("", "hi", CLEAN),
        ("peer:bob", "hi", Label.from_outside("peer:bob")),
        ("peer:ann", "hi", CLEAN),
        ("agent:self/a", "hi", Label.unknown("message None")),
        ("", {"url": "blob:1"}, Label.unknown(ATTACHMENT)),
    ],
)
def test_task_starts_with_its_message_label_and_stores_nothing(sender, part, label):
    tracker = tracker_of(port := Port(sender), part, rules=LabelRules(trusted=("peer:ann",)))
    assert (tracker.label, port.followed, port.kept) == (label, {ID: tracker}, [])


def test_label_is_unknown_if_sender_lookup_fails():
    def refuse(_):
        raise PortRefused(FaultCode.UNAVAILABLE, "the disk fails")

    (port := Port()).sender = refuse
    assert tracker_of(port).label == Label.unknown("its message")


def test_later_attempt_restores_its_own_label_but_not_a_passed_one():
    own = TaskLabel(NOTES, (LabelStep("read"),))
    tracker = tracker_of(port := Port(stored=own))
    tracker.save()
    assert (tracker.state, port.kept) == (own, [])
    assert tracker_of(Port(stored=TaskLabel(NOTES))).label == CLEAN


def test_source_is_stored_once_with_its_step_and_without_url_query():
    tracker = tracker_of(port := Port())
    for source in (CLEAN, WEB, WEB):
        tracker.after(CALL, Flow(source), 1, "text")
    state = TaskLabel(WEB, (LabelStep(WHAT, ("https://a.example",)),))
    assert (tracker.state, port.kept) == (state, [(ID, state)])


def test_message_label_is_stored_only_before_a_question_to_the_sender():
    tracker = tracker_of(port := Port("peer:bob"))
    tracker.before(Flow())
    tracker.after(CALL, Flow(), 1, "text")
    assert (port.kept, port.stores) == ([], {})
    tracker.before(Flow(carrier=Carrier.REPLY))
    assert port.kept == [(ID, tracker.state)]


def test_empty_label_is_stored_before_a_question():
    tracker_of(port := Port()).before(Flow(carrier=Carrier.REPLY))
    assert port.kept == [(ID, TaskLabel(CLEAN))]


def test_stores_and_subtasks_get_the_label_before_the_call():
    tracker = tracker_of(port := Port())
    tracker.grow(NOTES, "read")
    tracker.before(Flow(reads=DATABASE, writes=JOURNAL))
    tracker.pass_on(b"subtask")
    assert port.stores == {DATABASE: CLEAN, JOURNAL: NOTES}
    assert port.kept == [(b"subtask", TaskLabel(NOTES))]


def test_reading_a_store_adds_its_label_and_lists_contributing_stores():
    tracker = tracker_of(port := Port())
    port.stores = {JOURNAL: NOTES, "mcp:mail": WEB}
    port.stores["mcp:plain"] = NOTES  # it adds nothing
    for store in (JOURNAL, DATABASE, "mcp:mail", "mcp:plain"):
        tracker.after(CALL, Flow(reads=store), 1, "text")
    assert (tracker.label, tracker.lasting_stores) == (NOTES | WEB, (JOURNAL, "mcp:mail"))


@pytest.mark.parametrize(
    ("carrier", "answer", "label"),
    [
        (Carrier.HISTORY, "[1]", Label.unknown("history")),
        (Carrier.HISTORY, "[]", CLEAN),
        (Carrier.SUBTASK, "{}", Label.unknown("subtask")),
        (Carrier.REPLY, "{}", Label.unknown("message 7")),
        (None, "{}", CLEAN),
    ],
)
def test_call_result_adds_the_label_of_its_carrier(carrier, answer, label):
    (port := Port("agent:self/a")).of_message = lambda *_, reply: (
        Label.unknown(f"message {reply}") if reply else CLEAN
    )
    (tracker := tracker_of(port)).after(CALL, Flow(carrier=carrier), 7, answer)
    assert tracker.label == label


def test_the_tasks_of_one_process_share_their_labels():
    first, second, process = tracker_of(Port()), tracker_of(Port()), ProcessLabel()
    first.grow(NOTES, "read")
    first.join_process(process)
    second.join_process(process)
    second.grow(WEB, "read")
    assert first.label == second.label == NOTES | WEB


def test_workspace_label_is_rewritten_only_when_it_grows():
    def joined(label):
        kept = []
        tracker = tracker_of(Port())
        tracker.join_workspace(SimpleNamespace(label=label, keep_label=kept.append))
        return kept

    shop = Label.unknown("files:/shop")
    assert (joined(shop), joined(WEB)) == ([], [shop | WEB])
    assert joined(None) == [shop | Label.unknown("tasks from before its labels")]


def test_approval_steps_are_deduplicated_and_bounded(monkeypatch):
    monkeypatch.setattr(labelling, "STEPS_MAX", 2)
    tracker = tracker_of(port := Port())
    for host in "aabc":
        tracker.note_question(CALL, Egress(Reach.LOOKS, host))
    steps = tuple(LabelStep(WHAT, (), (), host) for host in "ab")
    assert port.kept == [(ID, TaskLabel(CLEAN, steps[:1])), (ID, TaskLabel(CLEAN, steps))]


def test_typed_word_exempts_one_call_and_exemptions_are_bounded(monkeypatch):
    monkeypatch.setattr(labelling, "LOOKS_MAX", 2)
    tracker = tracker_of(Port(), "a b c")
    tracker.after(CALL, Flow(exit=get("a")), 1, "as in a replay")
    calls = [("x", 2), ("x", 3), ("a", 4), ("a", 1), ("b", 5), ("c", 6)]
    typed = [tracker.user_text_for(get(word), number) for word, number in calls]
    assert typed == ["a b c\n", "a b c\n", "", "a b c\n", "a b c\n", ""]


def test_text_from_an_agents_schedule_does_not_count_as_typed():
    tracker = tracker_of(Port(), "a", {"text": "b", "metadata": UNTYPED})
    assert (tracker.label, tracker.user_text_for(get("b"), 1)) == (CLEAN, "a\n")


def test_typed_text_counts_only_from_trusted_user_and_is_bounded(monkeypatch):
    assert tracker_of(Port("peer:bob"), "a").user_text_for(get("x"), 1) == ""
    monkeypatch.setattr(labelling, "TYPED_CHARS_MAX", 4)
    tracker = tracker_of(Port(), "a", {"filename": "f", "text": "attached"})
    for reply in "bc":
        tracker.after(CALL, Flow(carrier=Carrier.REPLY), 1, message(reply))
    assert tracker.user_text_for(get("x"), 2) == "a\nb\n"


def test_declassified_subtask_loses_only_the_private_sources():
    tracker = tracker_of(port := Port())
    tracker.grow(NOTES, "read")
    tracker.pass_on(b"subtask", is_declassified=True)
    assert port.kept == [(b"subtask", TaskLabel(Label(NOTES.outside)))]
