"""A journal page has a bounded length, and the next page starts where it ends."""

from types import SimpleNamespace
from typing import Any

from akshi_mesh.features.journal import operations
from akshi_mesh.features.schedule import operations as schedules
from akshi_mesh.gateways.dashboard.pages.journals import CHARS_MAX
from tests.akshi_mesh.gateways.dashboard.serving import FakeApi, serving

JOURNAL = {"name": "notes", "entries": 50}


def entry(text: str) -> dict[str, Any]:
    who = {"author": "did:key:zA", "writer": "self", "originator": "", "originator_name": ""}
    content = {"text": text, "tag": "north", "record": None, "files": []}
    return {**who, **content, "at_ms": 0, "place": "ab:0"}


async def pages(path: str, *texts: str, scheduled=()) -> tuple[str, FakeApi]:
    page = {"entries": [entry(text) for text in texts], "after": "c9", "notes": []}
    changed = {operations.list_: [JOURNAL], operations.writers: [], schedules.consumers: scheduled}
    changed[operations.latest] = {**page, "entries": [entry("<b>2.31")]}
    api = FakeApi({**changed, operations.newest: page, operations.search: page})
    async with serving(api) as browser:
        await browser.log_in()
        return (await browser.ask(path)).text, api


async def test_long_entries_are_split_across_pages() -> None:
    """The node renders each page in one event loop step."""
    text, api = await pages("/journals/notes", *["x" * 64_000] * 50)
    limits = [given["limit"] for name, given in api.calls if name == operations.newest.name]
    assert limits == [50, CHARS_MAX // 64_000]
    assert "after=c9" in text


async def test_search_results_continue_on_next_page() -> None:
    text, _ = await pages("/journals/notes?q=x", *["x " * 32_000] * 9)
    assert "3 found" in text
    assert "skip=3" in text
    text, _ = await pages("/journals/notes?q=x&skip=6", *["x " * 32_000] * 9)
    assert "3 more found" in text
    assert "Continue searching" in text
    assert "after=c9" in text
    assert "skip=" not in text


async def test_first_page_shows_latest_values_and_consumers() -> None:
    scheduled = [
        SimpleNamespace(
            agent="monitor", backlog=1_200, waits_for="", set_aside=0, problem="entry 7 failed"
        )
    ]
    text, _ = await pages("/journals/notes", scheduled=scheduled)
    for shown in ("&lt;b&gt;2.31", "--latest --all", "monitor", "1,200", "entry 7 failed"):
        assert shown in text
