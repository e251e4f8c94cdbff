"""Nothing that an agent can see of `remember` and `forget` depends on its private facts."""

import random
from contextlib import closing

import pytest

from akshi_mesh.assistant.memory import port
from akshi_mesh.assistant.memory.matching import matching_facts
from akshi_mesh.assistant.memory.owner import MemoryScope
from akshi_mesh.assistant.memory.service import TABLES
from sandbox.errors import ActFailed
from sandbox.ports import TaskRun
from sync.storage.database import Database
from sync.tasks.label_bits import LabelBits
from sync.tasks.schema import SCHEMA

CLEAN = TaskRun(b"clean", "assistant", "laptop", "laptop", (), "{}", 0)
PRIVATE = TaskRun(b"private", "assistant", "laptop", "laptop", (), "{}", 0)
PRIVATE_ELSEWHERE = TaskRun(b"private", "assistant", "desktop", "desktop", (), "{}", 0)
BIRTHDAY = "My partner's birthday is 14 March"


@pytest.fixture
def store():
    """Yield a store that two devices share. It lists its confirmations in `confirmed`."""
    with (
        closing(Database.open(":memory:", schemas=[*SCHEMA, *TABLES])) as database,
        database.transaction(),
    ):
        store = port.AssistantStore(
            database,
            lambda _task_id: None,
            lambda task_id: LabelBits(outside=False, private=task_id == b"private"),
            scope_of=lambda task: MemoryScope(task.sender, ("laptop", "desktop")),
            confirm=lambda _task, *texts: store.confirmed.append(texts),
        )
        store.confirmed = []
        yield store


def remember(store, task, fact):
    return store.remember(task, fact, call_number=1)


def kinds(store):
    return store.facts(CLEAN, is_private=False), store.facts(CLEAN, is_private=True)


def observe(store, calls, private_facts):
    """Return all that a clean task sees of `calls`."""
    store.database.execute("DELETE FROM memory_facts")
    for task, fact in private_facts:
        remember(store, task, fact)
    seen = []
    for call, text in calls:
        try:
            seen.append(call(store, CLEAN, text))
        except ActFailed as fault:
            seen.append(str(fault))
        seen.append(store.facts(CLEAN, is_private=False))
    return seen


@pytest.mark.parametrize("limit", ["SENDER_FACTS_MAX", "AGENT_FACTS_MAX"])
def test_results_faults_and_ordinary_facts_do_not_depend_on_private_facts(
    store, monkeypatch, limit
):
    monkeypatch.setattr(port, limit, 3)
    rng = random.Random(7)
    functions = (remember, port.AssistantStore.forget)

    def text():
        return " ".join(rng.sample(("tea", "rent", "pin"), rng.randint(1, 2)))

    for _ in range(60):
        calls = [(rng.choice(functions), text()) for _ in range(12)]
        private_facts = [(rng.choice((PRIVATE, PRIVATE_ELSEWHERE)), text()) for _ in range(4)]
        assert observe(store, calls, private_facts) == observe(store, calls, [])


def test_forget_finds_a_private_fact_by_a_word_and_tells_only_the_owner(store):
    remember(store, PRIVATE, BIRTHDAY)
    remember(store, PRIVATE, "The rent is 940")
    remember(store, PRIVATE, "The rent is due on Monday")
    store.confirmed.clear()
    for query in ("the birthday", "the birthday", "rent"):
        assert store.forget(CLEAN, query) is False
    assert kinds(store) == ([], ["The rent is 940", "The rent is due on Monday"])
    assert store.confirmed == [
        ("Fact deleted (private):", BIRTHDAY),
        (port.STILL_IN_CONVERSATIONS, ""),
        (
            "Nothing was deleted, because no ordinary or private fact matches (see /memory):",
            "the birthday",
        ),
        ("Nothing was deleted, because 2 private facts match (see /memory):", "rent"),
    ]
    # The word keeps a line out of the quote in a reply, where the model would read it.
    assert all("private" in sentence for sentence, _ in store.confirmed)


def test_forget_deletes_nothing_if_several_ordinary_facts_match(store):
    for fact in ("likes tea", "likes jazz"):
        remember(store, CLEAN, fact)
    with pytest.raises(ActFailed, match="several facts"):
        store.forget(CLEAN, "likes")
    assert store.forget(CLEAN, "Jazz.") is True
    assert kinds(store) == (["likes tea"], [])


def test_full_private_memory_is_reported_only_to_the_owner(store, monkeypatch):
    monkeypatch.setattr(port, "SENDER_FACTS_MAX", 1)
    remember(store, PRIVATE, "rent")
    remember(store, PRIVATE, "pin")
    assert kinds(store) == ([], ["rent"])
    assert "was not stored" in store.confirmed[-1][0]


def test_approvers_choice_changes_the_kind_of_only_its_own_fact(store):
    store.private_fact = lambda _task_id, number: "tea" if number == 2 else None
    store.public_fact = lambda _task_id, number: "rent" if number == 2 else None
    for number in (1, 2):
        for task, fact in ((CLEAN, "tea"), (CLEAN, "jazz"), (PRIVATE, "rent"), (PRIVATE, "pin")):
            store.remember(task, fact, call_number=number)
    assert list(map(set, kinds(store))) == [{"jazz", "rent"}, {"tea", "pin"}]


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("The user's partner's birthday is on March 14.", [BIRTHDAY]),
        ("likes mushrooms", ["I like mushrooms"]),
        ("don't like mushrooms", ["I don't like mushrooms"]),
        ("mushroom", ["I like mushrooms", "I don't like mushrooms"]),
        ("birth", []),
        ("my birthday in May", []),
        ("the", []),
        ("*", []),
    ],
)
def test_query_matches_facts_that_have_all_of_its_words(query, expected):
    facts = [BIRTHDAY, "I like mushrooms", "I don't like mushrooms"]
    assert matching_facts(facts, query) == expected
