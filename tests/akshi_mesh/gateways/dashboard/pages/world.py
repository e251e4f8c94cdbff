"""A mock node in which every string that others control is hostile."""

from typing import Any

from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.agents.operations import AgentBuild, AgentCaps, LogLine
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.audit import operations as audit
from akshi_mesh.features.invite import operations as invite
from akshi_mesh.features.invite.operations import InvitationInfo, NewInvitation
from akshi_mesh.features.journal import operations as journal
from akshi_mesh.features.journal.operations import SharedJournal
from akshi_mesh.features.memory import operations as memory
from akshi_mesh.features.node import operations as node
from akshi_mesh.features.peers import operations as peers
from akshi_mesh.features.peers.operations import AcceptedPeer, PendingPeer
from akshi_mesh.features.spend import operations as spend
from akshi_mesh.features.spend.operations import SpendInfo
from akshi_mesh.features.task import operations as task
from akshi_mesh.features.task.operations import AgentDay, TaskSpan
from akshi_mesh.features.trust import operations as trust
from akshi_mesh.features.trust.operations import TrustedInfo
from identity.keys import Did
from tests.akshi_mesh.gateways.dashboard.serving import STATUS, FakeApi

EVIL = "<script>alert(1)</script>\"'&\u202e"
PEER = "did:key:z6MktKwz7Ge1Yxzr4JHavN33wiwa8y81QdcMRLXQsrH9T53b"
TASK, MADE = "ab" * 32, "cd" * 32
LINE = "akshi:secret"


def peer(name: str = EVIL, **fields: Any) -> dict[str, Any]:
    return {
        "did": PEER,
        "name": name,
        "address": EVIL,
        "state": "down",
        "why": EVIL,
        "hint": "",
        "since_ms": 1_000,
        "seen_ms": 1_000,
        "via": None,
        "round_trip_ms": None,
        "next_try_s": 1.0,
        "offers": [EVIL],
        "release": "0.2.0",
        "lacks": [],
        "upgrade": "",
        "tasks": {"sent": 3, "acknowledged": 1, "queued": 2, "expired": 0, "refused": 0},
        **fields,
    }


AGENT = {
    "name": "clerk",
    "state": "stopped",
    "lacks": [],
    "why": EVIL,
    "hint": "akshi-node agents start clerk",
    "capabilities": ["journal"],
    "schedule": "",
    "version": "",
    "timezone": "",
    "folders": [],
    "writable": [],
    "tasks_running": 0,
    "memory_bytes": 5 << 20,
    "memory_bytes_max": 64 << 20,
    "calls": {"journal.append": 3},
    "calls_refused": {"http-fetch.fetch": 2},
}
TASK_INFO = {
    "id": TASK,
    "direction": "received",
    "peer": PEER,
    "agent": "clerk",
    "title": EVIL,
    "state": "TASK_STATE_WORKING",
    "wait_reason": "",
    "final": False,
    "why": EVIL,
    "stage": EVIL,
    "message_id": EVIL,
    "hint": "",
    "text": f"{EVIL}\n{EVIL}",
    "created_ms": 1_000,
    "updated_ms": 1_000,
}
RECORD = {
    "seq": 7,
    "at_ms": 1_050,
    "event": "refused",
    "agent": "clerk",
    "task_id": TASK,
    "number": 1,
    "function": "http-fetch.fetch",
    "originator": "",
    "client": "",
    "code": EVIL,
    "detail": EVIL,
    "facts": {},
    "count": 1,
}
QUESTION = {"id": "apr-1", "task_id": TASK, "agent": "clerk", "name": "self", "answer": None}


def hostile_node() -> FakeApi:
    status = {**STATUS, "peers": [peer()], "agents": [AGENT], "approvals_waiting": 1}
    rights = AgentCaps(
        "clerk", Did.parse(PEER), {"journal": [EVIL]}, [], {"journal": "always"}, {}, ""
    )
    spans = [
        TaskSpan(TASK, "", "self", "clerk", EVIL, "TASK_STATE_WORKING", 1_000, None),
        TaskSpan(MADE, TASK, EVIL, "echo", EVIL, "TASK_STATE_COMPLETED", 1_010, 1_090),
    ]
    return FakeApi(
        {
            node.status: status,
            node.add_peer: {"did": PEER, "name": None, "address": None},
            trust.list_: [TrustedInfo(PEER, EVIL, None, (EVIL,), (EVIL,), None, None, "trusted")],
            trust.remove: {"note": "its link is closed"},
            peers.pending: [PendingPeer(PEER, EVIL, 1_000, 2_000, 3, "pending")],
            peers.accept: AcceptedPeer(PEER, "bob", ()),
            peers.ignore: {"note": "ignored"},
            journal.offers: [journal.JournalOffer(EVIL, 3)],
            journal.share: SharedJournal("notes", "bob", 3, "offered"),
            journal.accept: SharedJournal("notes", "bob", 3, "shared"),
            invite.list_: [InvitationInfo("ab12", "used", PEER, EVIL, (EVIL,), (), None, 1_000)],
            invite.make: NewInvitation("ab12", LINE, (), 9_000_000, is_local=True),
            invite.undo: {"note": "withdrawn"},
            agents.caps: rights,
            agents.settings: agents.AssistantSettings(EVIL, EVIL, python=True),
            agents.web: agents.WebAccess("clerk", True, EVIL, "research", ""),
            agents.askable: [agents.AskableAgent("bob/coder", EVIL, is_allowed=True)],
            memory.list_: [],
            agents.build: AgentBuild("clerk", "bafk1", "bafk2", EVIL, can_approve=True),
            agents.logs: [LogLine(1, 1_000, TASK, "info", EVIL, EVIL)],
            agents.start: AGENT,
            agents.reload: AGENT,
            approvals.list_: [QUESTION],
            audit.tail: [RECORD],
            audit.of_tasks: [RECORD],
            spend.show: SpendInfo(False, False, None, 0, "2026-12-24", None, (), (), (), ()),
            task.list_: [TASK_INFO],
            task.get: TASK_INFO,
            task.spans: spans,
            task.timeline: [
                {"at_ms": 1_020, "kind": kind, "name": EVIL, "status": "done", "detail": EVIL}
                for kind in ("step", "decision")
            ],
            agents.task_label: None,
            task.today: [AgentDay("clerk", 4, 1)],
            task.send: TASK_INFO,
        }
    )
