"""How fleet invitations, native requests and the dashboard treat named journals."""

from unittest.mock import AsyncMock, Mock

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.commands.agents.add import uses_of
from akshi_mesh.features.fleet.proposal import Proposal, require_valid
from akshi_mesh.gateways.dashboard import refusals
from akshi_mesh.gateways.dashboard.pages.agents import _grants
from sandbox.errors import ActFailed, MissingRight
from sandbox.formats import json_cbor
from sandbox.runtimes.native.loopback.task_finder import _UnnamedCalls


def test_agent_that_opens_a_journal_is_not_offered_its_own():
    assert uses_of(["import akshi; akshi.journal.open('readings').read()"]) == {}


async def test_fleet_invitation_cannot_include_a_named_journal():
    with pytest.raises(BadRequest, match="journal:NAME"):
        await require_valid(AsyncMock(), Proposal(caps=frozenset({"journal:readings"})))


async def test_native_request_must_name_its_task_while_tasks_overlap():
    calls = _UnnamedCalls(Mock(wait_candidates=AsyncMock(return_value=["first", "second"])), None)
    request = json_cbor.dumps({"url": "http://journal.akshi.internal/append", "method": "POST"})
    with pytest.raises(ActFailed, match="akshi-task"):
        await calls.start("http-fetch.fetch", request)


@pytest.mark.parametrize(("key", "is_held"), [("allowed", True), ("writable", False)])
async def test_dashboard_offers_writing_to_a_reader(key, is_held):
    why = str(MissingRight("clerk", "journal", "log", "journals", key))
    (command,) = refusals._commands(why, "bob", "clerk")
    view = Mock(call=AsyncMock(return_value=Mock(capabilities={"journal": ["log"]})))
    offer = await refusals._offer(view, command, "")
    assert offer.is_held == is_held
    assert (("write", "on") in offer.fields) != is_held


def test_dashboard_revokes_each_journal_separately():
    grants = _grants("journal", ["the journal 'clerk'", "a", "b (writable)"], {})
    assert [right for _, right in grants] == ["journal", "journal:a", "journal:b"]
