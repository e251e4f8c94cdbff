"""`task.entries` needs the journal's grant, and only its last page counts as receipt."""

import json
from dataclasses import replace
from unittest.mock import Mock

import pytest

from sandbox.agent_spec import AgentSpec
from sandbox.agents.attempt import Attempt
from sandbox.capabilities.base import Allow, Deny, Unreadable
from sandbox.capabilities.entries import URL, page_response
from sandbox.errors import Nondeterministic
from sandbox.gate import BEGUN, Begin, decide, host_call, keep
from sandbox.ports import RememberedAnswer
from tests.sandbox.agents.scripted_guest import Guest
from tests.sandbox.fakes import FakeNode, asked, spec, task
from tests.sandbox.gate_driver import STATE, told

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
    port = Mock(page=lambda *_, is_bare, **__: page_response(columns, next_start, is_bare=is_bare))
    context = Mock(agent=Mock(command=is_native), ports=Mock(consumers=port))
    call = request(bare=True).call
    page = await call.perform(context, "log")
    call.answered(context, page)
    assert port.note_received.called == (next_start is None)
    assert page.startswith('{"body"') == is_native
    assert b"next" not in keep(request(), page), "the replay log has only a hash"


async def test_page_starts_at_the_first_entry_and_is_an_http_response_by_default():
    port = Mock(
        page=Mock(side_effect=lambda *_, is_bare, **__: page_response(COLUMNS, 1, is_bare=is_bare))
    )
    context = Mock(agent=READER, ports=Mock(consumers=port, labels=None))
    page = await request().call.perform(context, "log")
    assert port.page.call_args.args == (context.task.id, "log", 0)
    assert json.loads(page)["status"] == 200
    assert "Zoë" in page, "escapes would make the page up to six times as long"


@pytest.mark.parametrize("stored", ["current", "legacy", "changed"])
def test_page_that_release_0_9_hashed_still_replays(stored):
    read = request()
    script = told(host_call(read, READER))
    next(script)
    script.send(RememberedAnswer(read.hash, keep(read, stored * 999)))
    step = script.send(True)
    with pytest.raises(Nondeterministic if stored == "changed" else StopIteration) as end:  # noqa: PT012
        while True:
            step = script.send(("legacy" if step.request.call.is_legacy else "current") * 999)
    assert stored == "changed" or end.value.value == stored * 999


def test_unredacted_page_of_release_0_10_still_replays():
    read = request()
    script = told(host_call(read, READER))
    next(script)
    script.send(RememberedAnswer(read.hash, keep(read, "unredacted" * 999)))
    script.send(True)
    assert script.send("redacted" * 999).request.call.is_legacy
    last = script.send("legacy" * 999).request.call
    assert (last.is_legacy, last.is_redacted) == (False, False)
    with pytest.raises(StopIteration) as end:
        script.send("unredacted" * 999)
    assert end.value.value == "unredacted" * 999


async def test_attempt_after_an_upgrade_gets_the_page_of_release_0_9(monkeypatch):
    node = FakeNode()
    agent = spec(journals_allowed=("log",))
    port = Mock()
    monkeypatch.setattr("sandbox.capabilities.entries._consumers", lambda _: port)

    async def read_in_new_attempt():
        guest = Guest(Attempt(node.host_context().agent_context(agent), task()))
        page = await guest("http-fetch.fetch", *request().arguments)
        await guest("journal.append", "tag", "text")  # a read is stored only before an effect
        return page

    old, new = (page_response({"text": [text * 999]}, 1, is_bare=False) for text in ("old", "new"))
    port.page.return_value = old
    assert await read_in_new_attempt() == old
    port.page.side_effect = lambda *_, is_legacy, **__: old if is_legacy else new
    assert await read_in_new_attempt() == old


def test_interrupted_read_returns_the_current_page():
    read = request()
    script = told(host_call(read, READER))
    next(script)
    script.send(RememberedAnswer(read.hash, BEGUN))
    assert not script.send(True).request.call.is_legacy
    assert script.send("current") == Begin()


def test_only_older_forms_of_a_page_are_unredacted():
    forms = [request().call]
    while older := forms[-1].legacy_read():
        forms.append(older)
    flags = [(form.is_legacy, form.is_redacted) for form in forms]
    assert flags == [(False, True), (True, False), (False, False)]
