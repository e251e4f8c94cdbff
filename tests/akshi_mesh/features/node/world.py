"""A mock node service with fixed responses, for transcripts and API tests."""

import trio

from akshi_mesh.api import shapes
from akshi_mesh.api.errors import Denied
from akshi_mesh.features.node.operations import MachineReport, Reloaded
from tests.akshi_mesh.features.agents.world import service_with_history

DID = "did:key:z6MktKwz7Ge1Yxzr4JHavN33wiwa8y81QdcMRLXQsrH9T53b"
COUNTS: shapes.TaskCounts = {
    "sent": 3,
    "acknowledged": 1,
    "queued": 1,
    "expired": 0,
    "refused": 1,
}


class FixedPeers:
    """One linked peer. No other node is trusted."""

    def all(self) -> list[shapes.PeerInfo]:
        return [
            {
                "did": DID,
                "name": "bob",
                "address": "127.0.0.1:4821",
                "state": "linked",
                "why": "",
                "hint": "",
                "since_ms": 1_000,
                "via": None,
                "round_trip_ms": 0.4,
                "next_try_s": None,
                "address_from": None,
                "dialled_by_us": True,
                "bytes_in": 10,
                "bytes_out": 20,
                "offers": ["plans"],
                "release": "0.2.0",
                "lacks": [],
                "upgrade": "",
                "tasks": COUNTS,
            }
        ]

    async def compare(self) -> None:
        pass

    async def dial(self, peer: str) -> shapes.PeerAdded:
        raise Denied(f"not trusted: {peer}", hint=f"akshi-node trust add {peer}")


class FixedReload:
    """Finds no change in the configuration."""

    async def run(self) -> Reloaded:
        return Reloaded((), ())


class FixedNode:
    """Responds like a `NodeService`, and records that it was stopped."""

    did = DID

    def __init__(self) -> None:
        self.peers = FixedPeers()
        self.reload = FixedReload()
        self.stopped = trio.Event()

    def under_way(self, agent: str | None) -> str:
        return ""

    def status(self) -> shapes.NodeStatus:
        return {
            "did": DID,
            "version": "0.1.0",
            "pid": 1,
            "home": "/home",
            "network": "akshi",
            "listen": "127.0.0.1:4820",
            "durability": "normal",
            "started_ms": 1_000,
            "up_s": 1.0,
            "start_to_ready_s": 0.3,
            "schedules": 0,
            "unread_posts": 0,
            "sandbox": {"level": "jail", "minimum": "jail", "why": ""},
            "peers": self.peers.all(),
            "agents": service_with_history().all(),
            "journals": [
                {
                    "name": "notes",
                    "scope": "mesh",
                    "shares": [{"kind": "node", "name": "bob", "read_only": False}],
                    "shared_with": ["bob"],
                    "offered_by": [],
                    "entries": 2,
                    "logs": 1,
                    "frozen": 0,
                }
            ],
            "tasks": COUNTS,
            "refusals": {"capability-denied": 2},
            "loop": {
                "turns": {"1": 7, "inf": 1},
                "held": 1,
                "worst": {"ms": 80, "cpu_ms": 79, "place": "a.py:1 f", "at_ms": 1},
                "last": None,
            },
            "disk": {
                "used_bytes": 3_500_000,
                "free_bytes": 20_000_000_000,
                "parts": {"journals": 3_000_000, "audit log": 500_000},
            },
            "log_lines_dropped": 0,
            "approvals_waiting": 0,
            "tasks_held": 0,
            "member": None,
            "warnings": [],
            "last_crash": None,
            "last_copy": None,
            "kept_database": None,
            "former_peers": {},
            "hold": None,
            "pools": [],
        }

    async def measure_disk(self) -> None: ...

    async def stop(self) -> shapes.Done:
        self.stopped.set()
        return {"note": "stopped 2 agents"}

    async def restart(self) -> shapes.Done:
        return await self.stop()

    async def examine(self, *, again: bool) -> MachineReport:
        return {"at_ms": 1_000 if again else 0, "isolation": [], "findings": []}

    async def fsck(self, *, hashes: bool = False) -> shapes.CheckReport:
        return {"ok": False, "findings": [_finding("node.db", ok=False)]}


def _finding(what: str, *, ok: bool) -> shapes.Finding:
    why, remedy = ("", "") if ok else ("a page is damaged", "akshi-node journal verify")
    return {"what": what, "ok": ok, "why": why, "remedy": remedy}
