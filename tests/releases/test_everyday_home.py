"""A release's undo record, facts, conversations, queued message and reminder still work."""

import itertools
import json
from contextlib import closing
from types import SimpleNamespace

import pytest

from sync.storage.database import Database
from tests.akshi_mesh.assistant.channels.fake_telegram import TelegramPhone, fake_telegram
from tests.releases import everyday_home
from tests.releases.assistant_home import call, scripted_model
from tests.releases.nodes import FIXTURES, Node, oldest_and_newest, unpack_home, wait_for

pytestmark = pytest.mark.slow("processes")

RECORDED = [path.parent.name for path in FIXTURES.glob(f"*/{everyday_home.FACTS}")]
RELEASES = oldest_and_newest(RECORDED, others=pytest.mark.job("night"))
DAY_MS = 86_400_000


def relocate(work, recorded, model_url):
    """Replace the recorder's address of the model, and its path of the notes."""
    config = work / "home/runtime.toml"
    text = config.read_text().replace(recorded["model_url"], model_url)
    config.write_text(text.replace(recorded["notes"], str(work / "notes")))
    database = Database.open(str(work / "home/node.db"), schemas=())  # its pages have checksums
    with closing(database), database.transaction():
        database.execute("UPDATE note_changes SET root = ?", (str(work / "notes"),))


@pytest.fixture(scope="module", params=RELEASES)
def upgraded(request, tmp_path_factory):
    """This release in the home of another, a day after the reminder's second due time."""
    work = tmp_path_factory.mktemp("everyday")
    recorded = json.loads((FIXTURES / request.param / everyday_home.FACTS).read_text())
    unpack_home(request.param, work, everyday_home.ARCHIVE, below="home")
    node = Node(work / "home", since_ms=recorded["schedule_list"][0]["next_ms"] + 4 * DAY_MS)
    with scripted_model() as model, fake_telegram(everyday_home.TELEGRAM_PORT) as telegram:
        relocate(work, recorded, model.url)
        telegram.update_ids = itertools.count(recorded["next_update"])
        telegram.message_ids = itertools.count(recorded["next_message"])
        phone = TelegramPhone(telegram)
        with node.running():
            phone.see(everyday_home.QUEUED)  # after this, only the tests send prompts
            yield SimpleNamespace(node=node, recorded=recorded, model=model, phone=phone, work=work)
        assert telegram.violations == []


def recall(upgraded, query):
    """Return the prompt before the assistant calls `recall`, and the result of the call."""
    upgraded.node.ask("self/assistant", call("recall", query=query))
    *first, result = upgraded.model.prompts[-1]
    return json.dumps(first), result["content"]


def test_running_turn_and_queued_message_are_answered_once_and_in_order(upgraded):
    texts = (everyday_home.RUNNING, everyday_home.QUEUED)
    answers = [text for sent in upgraded.phone.received for text in texts if text in sent["text"]]
    assert answers == list(texts)


def test_undo_restores_the_note_byte_for_byte(upgraded):
    note = upgraded.work / "notes/shopping.md"
    assert b"eggs" in note.read_bytes()
    upgraded.phone.send("/undo older")
    upgraded.phone.see("eggs")
    assert note.read_bytes() == everyday_home.NOTE


def test_recall_finds_an_earlier_conversation(upgraded):
    wait_for(lambda: "still being indexed" not in recall(upgraded, "plumber")[1])
    assert everyday_home.SAID_EARLIER in recall(upgraded, "plumber")[1]


def test_facts_keep_their_kinds(upgraded):
    stored = {fact["text"]: fact["is_private"] for fact in upgraded.node.post("memory_list")}
    assert stored == {everyday_home.ORDINARY_FACT: False, everyday_home.PRIVATE_FACT: True}
    prompt, result = recall(upgraded, "bicycle lock")
    assert everyday_home.ORDINARY_FACT in prompt
    assert everyday_home.PRIVATE_FACT not in prompt
    assert f"- {everyday_home.PRIVATE_FACT}" in result


def test_late_reminder_arrives_once_and_keeps_its_rhythm(upgraded):
    (before,) = upgraded.recorded["schedule_list"]
    wait_for(lambda: upgraded.node.post("schedule_list")[0]["last_ms"])
    (after,) = upgraded.node.post("schedule_list")
    assert (after["rule"], after["next_ms"]) == (before["rule"], before["next_ms"] + 6 * DAY_MS)
    wait_for(lambda: everyday_home.REMINDER in str(upgraded.phone.received))
    assert sum(everyday_home.REMINDER in sent["text"] for sent in upgraded.phone.received) == 1


def test_waiting_task_resumes_although_the_sdk_now_sends_another_schema(upgraded):
    task_id = upgraded.recorded["rating_task"]
    upgraded.node.command("task", "reply", task_id, "Ann")
    assert upgraded.node.answer(task_id) == "2 stars from Ann"
    assert "Rate it." not in json.dumps(upgraded.model.prompts)
