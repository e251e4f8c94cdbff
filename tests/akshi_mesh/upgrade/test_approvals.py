"""The reason of an approval from release 0.3 is parsed from its text, once."""

import json
import random
from dataclasses import replace

from akshi_mesh.upgrade.approvals import with_reason_fields
from sandbox.rules.approvals import Approval, ApprovalState, RiskRatedField, Tier
from sandbox.rules.objections import Objection
from tests.akshi_mesh.features.approvals import sample_requests
from tests.akshi_mesh.upgrade.old_home import OldHome
from tests.sandbox.questions import question

LEAK = Objection(
    outside=("files:/notes", "https://a.example"),
    private=("files:/notes",),
    place="https://b.example",
    stores=("database", "journal"),
)
STEERED = Objection(outside=("mcp:web",), is_steered=True, place="mcp:m/send", values=("eve",))
# As release 0.3 wrote them.
OLD_LEAK = (
    "it has read what others wrote (files:/notes, https://a.example) and private data"
    " (files:/notes); now it wants to send to https://b.example; the label stays with its"
    " database and journal until: akshi-node agents labels reader --clear"
)
OLD_STEERED = "it has read what others wrote (mcp:web); now it wants to act at mcp:m/send (eve)"


def approval(**changes):
    row = Approval.asked(sample_requests.ID, question(), now_ms=1)
    return replace(row, **{"subject": replace(row.subject, agent="reader"), **changes})


def tool_call(shown, **changes):
    return approval(
        subject=replace(approval().subject, function="mcp.call-tool"), shown=shown, **changes
    )


def test_release_0_3_text_is_parsed_into_fields():
    assert with_reason_fields(approval(why=OLD_LEAK)).objection == LEAK
    shown = json.dumps(["mcp.call-tool", "m", "send", '{"to": "eve", "body": "hi"}', {}]).encode()
    assert with_reason_fields(tool_call(shown, why=OLD_STEERED)).objection == STEERED
    reading = tool_call(shown, why=OLD_STEERED, judged=(RiskRatedField("mcp.reads", Tier.LOW, 1),))
    assert with_reason_fields(reading).objection.is_reading
    assert with_reason_fields(tool_call(b"[", why=OLD_STEERED)).objection.values == ("*",)
    assert with_reason_fields(approval(why="always: append")).always == "append"
    withdrawn = approval(why=OLD_LEAK, state=ApprovalState.WITHDRAWN)
    assert with_reason_fields(withdrawn) == withdrawn


def test_corrupted_legacy_text_is_still_marked_private():
    chance = random.Random(43)
    for _ in range(300):
        start = chance.randrange(len("it has read "), len(OLD_LEAK))
        why = OLD_LEAK[:start] + OLD_LEAK[start + chance.randrange(200) :]
        assert with_reason_fields(approval(why=why)).objection.private


def test_stored_approvals_get_their_fields(tmp_path):
    old = OldHome(tmp_path, "")
    row = approval(why=OLD_LEAK)
    columns = (row.id, b"task", 1, "reader", "mcp", "pending", 1, 9, 1, row.encode(), "")
    old.insert("approvals", *columns)
    old.insert("approvals_seen", b"peer", row.id, 1, 9, row.encode(), "", None, None, 0)
    old.start()
    for table in ("approvals", "approvals_seen"):
        ((record,),) = old.rows(f"SELECT record FROM {table}")
        assert Approval.decode(record) == replace(row, objection=LEAK)
