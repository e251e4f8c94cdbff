"""Agents get patches and entries with files as their writers' callers gave them."""

import json
from dataclasses import asdict

from akshi_mesh.features.agents.running.journal_adapter import read_page
from akshi_mesh.features.consumers.port import ConsumerAdapter
from akshi_mesh.features.schedule.config import ScheduleConfig
from sync.journal.content import FILES_MARK, PATCH_MARK, EntryFile, text_with_files
from sync.journal.entry import EntryPlace
from sync.journal.redaction import Redaction
from sync.journal.view import JournalView
from tests.akshi_mesh.features.schedule.world import NODE, Node

FILE = EntryFile("a.jpg", "image/jpeg", 1, "0" * 64)


def test_batch_and_read_have_no_marks_and_agree_on_places():
    node = Node(monitor=ScheduleConfig(on_journal="notes", entries=True))
    journals = node.mesh.journals
    with node.mesh.transaction():
        for mark, text in ("", "a"), (PATCH_MARK, "{}"), (FILES_MARK, text_with_files("c", [FILE])):
            entry = {"tag": "17", "text": text, "originator": f"me{mark}"}
            journals.append("notes", NODE.public_key, **entry, now=node.now())
        journals.flush(node.now())
    node.service.consumers.poll()
    response = ConsumerAdapter(journals).page(*node.open_tasks(), "notes", 0)
    batch = json.loads(json.loads(response)["body"])
    view = JournalView(node.database)
    page = read_page(view, "notes", b"", after="", limit=9, now_ms=node.now().wall_ms)
    entries = json.loads(page)["entries"]
    assert batch["text"] == [entry["text"] for entry in entries] == ["a", "{}", "c"]
    assert {entry["originator"] for entry in entries} == {batch["writers"][-1][1]} == {"me"}
    assert batch["place"] == [entry["place"] for entry in entries]
    assert [EntryPlace.parse(place).seq for place in batch["place"]] == [0, 1, 2]
    assert dict(batch["extras"]) == {
        1: {"record": "17", "files": []},
        2: {"record": None, "files": [asdict(FILE)]},
    }
    response = ConsumerAdapter(journals).page(*node.open_tasks(), "notes", 0, is_legacy=True)
    legacy = json.loads(json.loads(response)["body"])
    assert list(legacy) == ["next", "id", "at_ms", "tag", "text", "writer", "writers"]
    assert legacy["text"][-1] == text_with_files("c", [FILE])
    assert all(extras.items() <= entries[index].items() for index, extras in batch["extras"])


def test_batch_has_no_secret_unless_it_is_replayed():
    node = Node(monitor=ScheduleConfig(on_journal="notes", entries=True))
    journals = node.mesh.journals
    with node.mesh.transaction():
        entry = {"tag": "s3cret", "text": '{"a":"s3cret"}', "originator": f"me{PATCH_MARK}"}
        journals.append("notes", NODE.public_key, **entry, now=node.now())
        journals.flush(node.now())
    node.service.consumers.poll()
    redaction = Redaction(lambda text: text.replace("s3cret", "[redacted]"), "1")
    batch = (*node.open_tasks(), "notes", 0)
    adapter = ConsumerAdapter(journals, redaction=lambda: redaction)
    stored = ConsumerAdapter(journals).page(*batch)
    assert stored.count("s3cret") == 3
    assert adapter.page(*batch) == redaction.text(stored)
    assert adapter.page(*batch, is_redacted=False) == stored
