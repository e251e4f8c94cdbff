"""A release's reminders, watcher, posts, skill, facts, channel and waiting task still work."""

import itertools
import json
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from tests.akshi_mesh.assistant.channels.fake_telegram import TelegramPhone, fake_telegram
from tests.releases import assistant_home
from tests.releases.assistant_home import call
from tests.releases.nodes import FIXTURES, Node, oldest_and_newest, unpack_home, wait_for

pytestmark = pytest.mark.slow("processes")

RECORDED = [path.parent.name for path in FIXTURES.glob(f"*/{assistant_home.FACTS}")]
RELEASES = oldest_and_newest(RECORDED, others=pytest.mark.job("night"))
SHOWED_PRIVATE_FACTS = "6627d3b8"  # its assistant had them in every prompt
DAY_MS = 86_400_000
LISTED_KEYS = {
    "memory_list": ("id", "agent", "sender", "text", "at_ms", "is_private"),
    "schedule_list": ("name", "rule", "kind", "text", "next_ms", "conversation", "timezone"),
    "task_unread": ("number", "id", "target", "context_id", "text", "at_ms"),
    "channels_list": ("name", "agent", "address", "owner", "is_trusted"),
}


@contextmanager
def running(release, work, *, after_ms=0, is_in_outage=False):
    """Start this release in the home of `release`, `after_ms` after that node stopped."""
    recorded = json.loads((FIXTURES / release / assistant_home.FACTS).read_text())
    node = Node(work / "home", since_ms=recorded["ended_ms"] + after_ms)
    unpack_home(release, node.home, assistant_home.ARCHIVE)
    with (
        assistant_home.scripted_model() as model,
        fake_telegram(assistant_home.TELEGRAM_PORT) as telegram,
    ):
        file = node.home / "runtime.toml"
        file.write_text(file.read_text().replace(recorded["model_url"], model.url))
        telegram.update_ids = itertools.count(recorded["next_update"])
        telegram.message_ids = itertools.count(recorded["next_message"])
        if is_in_outage:
            telegram.failures["sendMessage"] = assistant_home.OUTAGE
        phone = TelegramPhone(telegram)
        with node.running():
            yield SimpleNamespace(node=node, recorded=recorded, model=model, phone=phone)
        assert telegram.violations == []


def listed(answers):
    return {
        route: [[row[key] for key in keys] for row in answers[route]]
        for route, keys in LISTED_KEYS.items()
    }


@pytest.mark.parametrize("release", RELEASES)
def test_upgraded_home_lists_what_the_release_listed(release, tmp_path):
    with running(release, tmp_path, is_in_outage=True) as found:
        answers = {route: found.node.post(route) for route in LISTED_KEYS}
    assert listed(answers) == listed(found.recorded)
    assert all(answers.values())


@pytest.mark.parametrize("release", RELEASES)
def test_upgraded_assistant_has_its_facts_and_its_skill(release, tmp_path):
    with running(release, tmp_path) as found:
        found.node.ask("self/assistant", call("read_skill", name="tea"))
    *first, result = found.model.prompts[-1]
    assert assistant_home.ORDINARY_FACT in str(first)
    assert assistant_home.PRIVATE_FACT not in str(first)
    assert assistant_home.SKILL_STEP in result["content"]


def test_upgraded_assistant_keeps_its_facts_and_hides_the_private_one(tmp_path):
    with running(SHOWED_PRIVATE_FACTS, tmp_path) as found:
        found.node.ask("self/assistant", call("recall", query="rent"))
        stored = found.node.post("memory_list")
    *first, result = found.model.prompts[-1]
    assert stored == found.recorded["memory_list"]
    assert assistant_home.ORDINARY_FACT in str(first)
    assert assistant_home.PRIVATE_FACT not in str(first)
    assert assistant_home.PRIVATE_FACT in result["content"]


def test_first_chat_after_the_upgrade_reports_the_private_facts(tmp_path):
    with running(SHOWED_PRIVATE_FACTS, tmp_path, is_in_outage=True) as found:
        node = found.node

        def confirmations():
            task_id = node.send("self/assistant", "say Hello.")
            node.answer(task_id)
            return [row["text"] for row in node.post("task_confirmations", task_id=task_id)]

        (notice,) = confirmations()
        assert "1 private fact" in notice
        assert "akshi-node memory review" in notice
        assert confirmations() == []


@pytest.mark.parametrize("release", RELEASES)
def test_waiting_task_resumes_without_repeating_a_prompt_or_an_effect(release, tmp_path):
    with running(release, tmp_path) as found:
        found.phone.see(assistant_home.UNSENT)
        found.phone.approve(found.phone.see(assistant_home.WAITING_FACT))  # the release's message
        found.phone.see("Both are done.")

        assert found.node.answer(found.recorded["waiting_task"]) == "Both are done."
        assert len(found.model.prompts) == 1
        reminders = [row["text"] for row in found.node.post("schedule_list")]
        assert reminders.count(assistant_home.REMINDER_OF_WAITING_TASK) == 1
        facts = [row["text"] for row in found.node.post("memory_list")]
        assert facts.count(assistant_home.WAITING_FACT) == 1


@pytest.mark.parametrize("release", RELEASES)
def test_reminder_arrives_and_watcher_knows_its_last_result(release, tmp_path):
    with running(release, tmp_path, after_ms=3 * DAY_MS) as found:
        found.phone.see(f"Reminder: {assistant_home.REMINDER}")
        (watcher,) = [row for row in found.recorded["schedule_list"] if row["kind"] == "watch"]
        found.node.post("schedule_run", agent=f"assistant/{watcher['name']}")

        def watcher_prompts():
            texts = [prompt[-1]["content"] for prompt in found.model.prompts]
            return [text for text in texts if assistant_home.WATCHED in text]

        (prompt,) = wait_for(watcher_prompts)
        (last_result,) = found.recorded["task_unread"]
        assert last_result["text"] in prompt.replace(assistant_home.WATCHED, "")
