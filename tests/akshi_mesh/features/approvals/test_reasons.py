"""A request's reason is sent as fields."""

import json
from dataclasses import replace

import pytest
import trio

from akshi_mesh.features.approvals.notifications import for_notifications, full_text
from akshi_mesh.features.approvals.operations import is_about, is_always
from akshi_mesh.features.approvals.reasons import MAY_REPEAT, objection_text, why_of
from akshi_mesh.features.approvals.wording import describe_request
from sandbox.hostcall import FUNCTIONS
from sandbox.rules.approvals import Approval, ApprovalState
from sandbox.rules.objections import Objection
from tests.akshi_mesh.features.approvals import sample_requests
from tests.akshi_mesh.features.approvals.linked_nodes import (
    NODE,
    Asking,
    Net,
    answered,
    seen,
    settle,
)
from tests.akshi_mesh.features.approvals.local_world import ALICE
from tests.sandbox.questions import question

LEAK = Objection(
    outside=("files:/notes", "https://a.example"),
    private=("files:/notes",),
    place="https://b.example",
    stores=("database", "journal"),
)
STEERED = Objection(outside=("mcp:web",), is_steered=True, place="mcp:m/send", values=("eve",))
CANARY = "canary940"


def approval(**changes):
    row = Approval.asked(sample_requests.ID, question(), now_ms=1)
    return replace(row, **{"subject": replace(row.subject, agent="reader"), **changes})


def test_objection_text_describes_leak_and_injection():
    assert objection_text(LEAK, "reader") == (
        "it has read private data from the folder notes, which this call could leak; earlier tasks"
        " stored some of this in its database and its journal; if you trust that data:"
        " akshi-node agents labels reader --clear"
    )
    steered = "it has read untrusted text from web, which may have prompted this call"
    assert objection_text(STEERED, "reader") == steered
    both = objection_text(replace(LEAK, is_steered=True), "reader")
    assert "others may have written what it read from the folder notes and a.example" in both
    assert len(objection_text(replace(STEERED, outside=("x" * 500,) * 9), "reader")) < 600
    linked = objection_text(replace(STEERED, has_link=True), "reader")
    assert linked.startswith(f"{steered}; the text has a link")


def test_why_of_reflects_latest_state_change():
    asked = approval(objection=LEAK, always="GET https://b.example")
    assert why_of(asked) == objection_text(LEAK, "reader")
    assert why_of(replace(asked, state=ApprovalState.USED)) == "always: GET https://b.example"
    assert why_of(asked.withdrawn("gone", now_ms=2)) == "gone"
    assert why_of(approval()) == ""


def test_always_is_read_from_its_field():
    assert is_always(sample_requests.question(state="used", always="append"))
    assert not is_always(sample_requests.question(state="pending", always="append"))
    assert not is_always(sample_requests.question(state="used", always="", why="always: append"))


def test_is_about_matches_subtask_by_wait_reason_code():
    asked = sample_requests.question(chain=["hop"], names={sample_requests.NODE: "self"})
    assert is_about(asked, [], wait_reason="subtask")
    assert not is_about(asked, [], wait_reason="")
    assert not is_about(sample_requests.question(), [], wait_reason="subtask")
    assert is_about(sample_requests.question(), [asked["task_id"]], wait_reason="")


async def test_operator_sees_objection():
    net = Net()
    node, alice = net.site(NODE, ALICE), net.site(ALICE)
    net.link(NODE, ALICE)
    async with trio.open_nursery() as nursery:
        Asking(node, nursery, objection=LEAK, is_public=True)
        await settle()
        nursery.cancel_scope.cancel()
    assert seen(alice).approval.objection is not None
    (info,) = await alice.service.views.infos(closed=False)
    assert (info["objection"]["private"], info["is_public"]) == (["files:/notes"], True)


@pytest.mark.parametrize("objection", [None, LEAK])
async def test_operator_is_warned_while_a_restored_task_asks(objection, nursery):
    net = Net()
    node, alice = net.site(NODE, ALICE), net.site(ALICE)
    node.service.local.may_have_run = lambda _: True
    net.link(NODE, ALICE)
    Asking(node, nursery, objection=objection)
    await settle()
    for site in (node, alice):
        (info,) = await site.service.views.infos(closed=False)
        assert full_text(info).why.startswith(f"{MAY_REPEAT}; ")
    answered(alice)
    await settle()
    assert seen(alice).approval.why == ""


@pytest.mark.parametrize("objection", [None, LEAK])
async def test_restore_warning_hides_nothing_else(objection, nursery):
    node = Net().site(NODE)
    Asking(node, nursery, objection=objection)
    await settle()
    (info,) = await node.service.views.infos(closed=False)
    usual = describe_request(info)
    node.service.local.may_have_run = lambda _: True
    restored = describe_request(node.service.views.find(info["id"]))
    assert restored == replace(usual, restore_warning=MAY_REPEAT)


def with_canary(function, size, **changes):
    """Return a request with the canary in every field that an agent can influence."""
    text = CANARY + "x" * size
    values = {"s": text, "j": json.dumps({text: text, "method": "GET"})}
    arguments = [values.get(kind, 940) for kind in FUNCTIONS[function]]
    return sample_requests.question(
        function=function,
        request=json.dumps([function, *arguments, {"at": text}]),
        target=f"mail/{text}" if function == "mcp.call-tool" else f"https://{text}/{text}",
        fields=[f"mcp.arguments.{text}: medium 10"],
        **dict.fromkeys(("summary", "why", "price", "payee"), text),
        **changes,
    )


@pytest.mark.parametrize("size", [0, 1_100])
@pytest.mark.parametrize(
    "reason",
    [
        {"objection": {"private": [CANARY], "outside": [CANARY], "place": CANARY}},
        {"objection": {"private": [], "outside": [CANARY], "place": CANARY}, "is_public": True},
        {"objection": None, "is_public": False},  # required by an approval rule
        {},
    ],
)
def test_notification_omits_agent_text_for_every_function(reason, size):
    for function in FUNCTIONS:
        waiting = for_notifications(with_canary(function, size, **reason))
        assert "940" not in repr(replace(waiting, detailed="", parts=())), function
        assert waiting.is_private is not reason.get("is_public", False)


def test_notification_quotes_task_without_private_data():
    waiting = for_notifications(with_canary("journal.append", 0, is_public=True))
    assert CANARY in waiting.sentence
