"""Journal operations work from the store, whether or not the node is running."""

from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.api.operation import OWNER, Caller, Operation
from akshi_mesh.config.load import load_config
from akshi_mesh.context.stopped_node import call_offline
from akshi_mesh.features.journal import operations
from akshi_mesh.features.journal.service import JournalService
from akshi_mesh.process.home import Home
from akshi_mesh.program.hook_providers import home_hooks
from sync.errors import JournalError
from sync.storage.database import Database
from tests.akshi_mesh.features.journal.world import journal_service, journal_with


@pytest.fixture
def service() -> JournalService:
    return journal_with("the price of bread", "journals are replicated")


async def test_read_resumes_from_page_cursor(service: JournalService) -> None:
    first = await operations.read.run(service, OWNER, {"journal": "notes", "limit": 1})
    after = {"journal": "notes", "after": first["after"]}
    last = await operations.read.run(service, OWNER, after)
    texts = [entry["text"] for page in (first, last) for entry in page["entries"]]
    assert texts == ["the price of bread", "journals are replicated"]
    assert last["after"] is None


async def test_read_of_empty_journal_notes_missing_peers(service: JournalService) -> None:
    page = await operations.read.run(service, OWNER, {"journal": "other"})
    assert page["notes"] == []
    page = await operations.read.run(journal_service(), OWNER, {"journal": "notes"})
    assert page["notes"] == [{"text": "no peer is connected", "hint": "akshi-node status"}]


async def test_newest_pages_through_entries_of_one_writer(service: JournalService) -> None:
    (writer,) = await operations.writers.run(service, OWNER, {"journal": "notes"})
    assert (writer["writer"], writer["entries"], writer["hidden"]) == ("ann", 2, 0)
    asked = {"journal": "notes", "author": writer["author"], "limit": 1}
    page = await operations.newest.run(service, OWNER, operations.newest.arguments(asked))
    assert [entry["text"] for entry in page["entries"]] == ["journals are replicated"]
    older = operations.newest.arguments({**asked, "after": page["after"]})
    page = await operations.newest.run(service, OWNER, older)
    assert [entry["text"] for entry in page["entries"]] == ["the price of bread"]


@pytest.mark.parametrize("reads", [True, False])
async def test_each_client_runs_one_query_at_a_time(
    service: JournalService, monkeypatch: pytest.MonkeyPatch, reads: bool
) -> None:
    reading: list[str] = []

    async def read(*_: object, **__: object) -> None:
        reading.append(trio.lowlevel.current_task().name)
        await trio.sleep_forever()

    monkeypatch.setattr(service, "newest", read)
    monkeypatch.setattr(service.journal_search, "ask", read)
    async with trio.open_nursery() as nursery:
        for name in ("greedy", "greedy", "other"):
            caller = Caller(name, frozenset(), agents=frozenset())
            if reads:
                nursery.start_soon(operations.newest.function, service, caller, name, name=name)
            nursery.start_soon(operations.search.function, service, caller, name, "a", name=name)
        await trio.testing.wait_all_tasks_blocked()
        assert sorted(reading) == ["greedy", "other"]
        nursery.cancel_scope.cancel()


async def test_search_finds_words(service: JournalService) -> None:
    asked = operations.search.arguments({"journal": "notes", "query": "bread"})
    page = await operations.search.run(service, OWNER, asked)
    assert [entry["text"] for entry in page["entries"]] == ["the price of bread"]


async def test_repeated_search_is_cached_until_database_changes(
    service: JournalService, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def search() -> list[str]:
        asked = operations.search.arguments({"journal": "notes", "query": "bread"})
        page = await operations.search.run(service, OWNER, asked)
        return [entry["text"] for entry in page["entries"]]

    found = await search()
    monkeypatch.setattr(service.journal_search, "find", None)
    assert await search() == found
    service.database.execute("UPDATE journal_names SET name = name")
    with pytest.raises(TypeError):
        await search()


async def test_search_resumes_from_cursor(service: JournalService) -> None:
    asked = {"journal": "notes", "query": "bread are", "depth": 1}
    seen = []
    for is_last in (False, False, True):
        page = await operations.search.run(service, OWNER, operations.search.arguments(asked))
        seen += [entry["text"] for entry in page["entries"]]
        assert (page["after"] is None) == is_last
        asked["after"] = page["after"] or ""
    assert seen == ["journals are replicated", "the price of bread"]
    with pytest.raises(BadRequest, match="`after` cursor from an earlier page"):
        await operations.search.run(service, OWNER, operations.search.arguments(asked))


def test_search_rejects_unknown_mode() -> None:
    with pytest.raises(BadRequest, match="'mode' expects keyword or vector or hybrid"):
        operations.search.arguments({"journal": "notes", "query": "bread", "mode": "luck"})


@pytest.mark.parametrize("has_store", [False, True])
def test_home_that_never_ran_has_no_journals(tmp_path: Path, has_store: bool) -> None:
    home = Home(tmp_path, tmp_path)
    if has_store:
        Database.open(str(home.database_path), schemas=()).close()

    def ask(operation: Operation[..., Any], **arguments: object) -> Any:
        return call_offline(
            home_hooks(), home, lambda: load_config(None, home=tmp_path), operation, arguments
        )

    assert ask(operations.list_) == []
    assert ask(operations.read, journal="notes")["entries"] == []
    assert ask(operations.search, journal="notes", query="bread")["entries"] == []
    for operation in (operations.verify, operations.proofs):
        with pytest.raises(NotFound):
            ask(operation, journal="notes")


async def test_append_batch_writes_entries_in_order() -> None:
    service = journal_service()
    texts = [f"line {number}" for number in range(operations.APPENDED_MAX)]
    done = await operations.append_batch.run(service, OWNER, {"journal": "notes", "texts": texts})
    page = await service.read("notes", after=None, limit=1_000)
    assert [entry["text"] for entry in page["entries"]] == texts
    assert [entry["id"] for entry in page["entries"]] == done["ids"]


@pytest.mark.parametrize(
    ("texts", "why"),
    [
        (["fine", "x" * 17_000, "fine"], "text 2 of 3"),
        (["fine", "\ud800"], "text 2 of 2"),
        (["fine"] * 501, "at most 500"),
    ],
)
async def test_refused_batch_writes_nothing(texts: list[str], why: str) -> None:
    service = journal_service()
    with pytest.raises((JournalError, BadRequest), match=why):
        await operations.append_batch.run(service, OWNER, {"journal": "notes", "texts": texts})
    service.append("notes", "later", tag="")
    page = await service.read("notes", after=None, limit=10)
    assert [entry["text"] for entry in page["entries"]] == ["later"]
