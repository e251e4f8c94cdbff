"""`task.entries` needs the journal's grant, and only its last page counts as receipt."""

import json
from dataclasses import replace
from unittest.mock import Mock

import pytest

from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.base import Allow, Deny, Unreadable
from sandbox.capabilities.entries import URL, page_response
from sandbox.gate import decide, keep
from tests.sandbox.fakes import asked
from tests.sandbox.gate_driver import STATE

READER = AgentSpec("clerk", "clerk.wasm", journals_allowed=("log",))
COLUMNS = {"text": ["Zoë"]}


def request(**fields):
    fetch = {"url": URL.decode(), "method": "POST", "body": json.dumps({"journal": "log"} | fields)}
    return asked(1, "http-fetch.fetch", (json.dumps(fetch),))


def test_entries_need_the_grant():
    assert isinstance(decide(READER, request(), STATE), Allow)
    assert isinstance(decide(replace(READER, journals_allowed=()), request(), STATE), Deny)


@pytest.mark.parametrize("start", [-1, "0", None, 0.5, True])
def test_malformed_start_is_refused(start):
    assert isinstance(request(start=start).call, Unreadable)


@pytest.mark.parametrize("is_native", [False, True])
@pytest.mark.parametrize("next_start", [None, 1])
async def test_only_the_last_page_counts_as_receipt(is_native, next_start):
    columns = {"text": ['{"next":null' * 100]}
    port = Mock(page=lambda *_, is_bare: page_response(columns, next_start, is_bare=is_bare))
    context = Mock(agent=Mock(command=is_native), ports=Mock(consumers=port))
    call = request(bare=True).call
    page = await call.perform(context, "log")
    call.answered(context, page)
    assert port.note_received.called == (next_start is None)
    assert page.startswith('{"body"') == is_native
    assert b"next" not in keep(request(), page), "the replay log has only a hash"


async def test_page_starts_at_the_first_entry_and_is_an_http_response_by_default():
    port = Mock(
        page=Mock(side_effect=lambda *_, is_bare: page_response(COLUMNS, 1, is_bare=is_bare))
    )
    context = Mock(agent=READER, ports=Mock(consumers=port, labels=None))
    page = await request().call.perform(context, "log")
    assert port.page.call_args.args == (context.task.id, "log", 0)
    assert json.loads(page)["status"] == 200
    assert "Zoë" in page, "escapes would make the page up to six times as long"


@pytest.mark.parametrize("is_bare", [False, True])
def test_page_that_release_0_9_hashed_still_replays(is_bare):
    older = {"tag": ["a\n"], "text": ["Zoë\n"]}
    page = page_response(older | {"place": ["a"], "extras": []}, None, is_bare=is_bare)
    assert request().call.as_released(page) == page_response(older, None, is_bare=is_bare)
