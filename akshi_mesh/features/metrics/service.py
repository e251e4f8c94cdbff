"""Render the node's status in the Prometheus text format.

Labels only contain fixed strings and the names that the owner gave to agents, peers and pools,
never text controlled by an agent, task or peer.

Source: https://prometheus.io/docs/instrumenting/exposition_formats/
"""

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from akshi_mesh.api.shapes import NodeStatus
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.providers.agents import SpentToday
from sandbox.rules.budget import MICRO
from sync.storage.database import Database

TABLES = ()
PEERS_MAX: Final = 256  # peers with their own series; `akshi_peers` counts all
FRESH_S: Final = 1.0  # cache lifetime; a large node's status takes 16 ms to collect

Labels = Mapping[str, str]
_ESCAPES: Final = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})
# (metric name, help text, source field in `AgentInfo` or `PeerInfo`)
_OF_AGENTS: Final = (
    ("akshi_agent_restarts_total", "Restarts of the agent's workers.", "restarts"),
    ("akshi_agent_run_seconds_total", "Total run time of the agent's tasks.", "run_seconds"),
    ("akshi_agent_memory_bytes", "Memory used by the agent's workers.", "memory_bytes"),
)
_OF_PEERS: Final = (
    ("akshi_peer_receive_bytes_total", "Bytes received over the current link.", "bytes_in"),
    ("akshi_peer_transmit_bytes_total", "Bytes sent over the current link.", "bytes_out"),
)


class MetricsService:
    """Renders the metrics of a running node.

    `spent` returns whether payments are stopped, and what each agent spent today.
    """

    def __init__(
        self, status: Callable[[], NodeStatus], spent: Callable[[], SpentToday], database: Database
    ) -> None:
        self._status = status
        self._spent = spent
        self._database = database
        self._text = ""
        self._until_s = 0.0

    def text(self) -> str:
        """Return all metrics; they are at most FRESH_S old."""
        now_s = time.monotonic()
        if now_s >= self._until_s:
            self._text = "".join(self._metrics())
            self._until_s = now_s + FRESH_S
        return self._text

    def _metrics(self) -> Iterator[str]:
        now = self._status()
        yield from _of_node(now)
        yield from _of_tasks(now)
        yield from _of_agents(now["agents"])
        yield from _of_peers(now["peers"])
        yield from _of_pools(now.get("pools", ()))
        halted, spent = self._spent()
        yield _scalar("akshi_spend_halted", "1 while payments are stopped.", int(halted))
        rows = [
            ({"agent": agent, "currency": money.currency}, money.micro / MICRO)
            for agent, money in spent
        ]
        yield _metric("akshi_spent_today", "Amount spent since midnight UTC.", rows)
        size = Path(self._database.path).stat().st_size + self._database.log_bytes
        yield _scalar(
            "akshi_database_bytes", "Size of the node's database, including its WAL.", size
        )


def build(node: NodeContext) -> MetricsService:
    return MetricsService(node.status, node.spend.spent_today, node.database)


def _of_node(now: NodeStatus) -> Iterator[str]:
    loop = now["loop"]
    worst_s = loop["worst"]["ms"] / 1_000 if loop["worst"] else 0
    started_s = now["started_ms"] / 1_000
    dropped = now["log_lines_dropped"]
    waiting = now["approvals_waiting"]
    entries = sum(journal["entries"] for journal in now["journals"])
    yield _metric("akshi_build_info", "Release.", [({"version": now["version"]}, 1)])
    yield _scalar("process_start_time_seconds", "Node start time as a Unix timestamp.", started_s)
    yield _scalar("process_cpu_seconds_total", "CPU time of the node.", time.process_time())
    yield _scalar("akshi_loop_held_total", "Event loop stalls longer than 50 ms.", loop["held"])
    yield _scalar("akshi_loop_held_max_seconds", "Longest event loop stall.", worst_s)
    yield _scalar("akshi_log_lines_dropped_total", "Log lines that were dropped.", dropped)
    yield _scalar("akshi_warnings", "Warnings shown by `akshi-node status`.", len(now["warnings"]))
    yield _scalar("akshi_approvals_waiting", "Pending approval requests.", waiting)
    yield _scalar("akshi_journal_entries", "Entries in all journals.", entries)


def _of_tasks(now: NodeStatus) -> Iterator[str]:
    tasks = now["tasks"]
    refused = sum(now["refusals"].values())
    yield _scalar("akshi_sent_tasks_queued", "Tasks that no node has accepted.", tasks["queued"])
    ended = {state: tasks[state] for state in ("acknowledged", "expired", "refused")}
    rows = [({"state": state}, count) for state, count in ended.items()]
    yield _metric("akshi_sent_tasks_total", "Sent tasks, by delivery outcome.", rows)
    yield _scalar("akshi_messages_refused_total", "Peer messages that were refused.", refused)


def _of_agents(agents: Sequence[Any]) -> Iterator[str]:
    for name, about, states in (
        ("akshi_agent_tasks", "Unfinished tasks.", ("running", "waiting", "parked")),
        ("akshi_agent_tasks_total", "Finished tasks.", ("completed", "failed")),
    ):
        rows = [
            ({"agent": agent["name"], "state": state}, agent[f"tasks_{state}"])
            for agent in agents
            for state in states
        ]
        yield _metric(name, about, rows)
    ready = [({"agent": agent["name"]}, int(agent["state"] == "ready")) for agent in agents]
    yield _metric("akshi_agent_ready", "1 if the agent accepts tasks.", ready)
    calls: list[tuple[Labels, int]] = []
    for agent in agents:
        all_, refused = (sum(agent[field].values()) for field in ("calls", "calls_refused"))
        calls.append(({"agent": agent["name"], "answer": "allowed"}, all_ - refused))
        calls.append(({"agent": agent["name"], "answer": "refused"}, refused))
    yield _metric("akshi_agent_calls_total", "Capability calls made by the agent.", calls)
    for name, about, field in _OF_AGENTS:
        yield _metric(name, about, [({"agent": agent["name"]}, agent[field]) for agent in agents])


def _of_peers(peers: Sequence[Any]) -> Iterator[str]:
    states = Counter({"linked": 0, "dialling": 0, "down": 0, "idle": 0})
    states.update(peer["state"] for peer in peers)
    rows = [({"state": state}, count) for state, count in states.items()]
    yield _metric("akshi_peers", "Trusted nodes, by the state of their link.", rows)
    about = f"Trusted nodes beyond the first {PEERS_MAX}, which have no series of their own."
    yield _scalar("akshi_peers_without_series", about, len(peers[PEERS_MAX:]))
    named = [({"peer": peer["name"] or peer["did"]}, peer) for peer in peers[:PEERS_MAX]]
    linked = [(name, int(peer["state"] == "linked")) for name, peer in named]
    yield _metric("akshi_peer_linked", "1 if the peer is connected.", linked)
    trips = [(name, peer["round_trip_ms"]) for name, peer in named]
    trips = [(name, trip_ms / 1_000) for name, trip_ms in trips if trip_ms is not None]
    yield _metric("akshi_peer_round_trip_seconds", "Round-trip time to the peer.", trips)
    queued = [(name, peer["tasks"]["queued"]) for name, peer in named]
    yield _metric("akshi_peer_tasks_queued", "Tasks that the peer has not accepted yet.", queued)
    for metric, about, field in _OF_PEERS:
        yield _metric(metric, about, [(name, peer[field]) for name, peer in named])


def _of_pools(pools: Sequence[Any]) -> Iterator[str]:
    for name, about, states in (
        ("akshi_pool_tasks", "Unfinished tasks sent to the pool.", ("waiting", "assigned")),
        ("akshi_pool_tasks_total", "Finished tasks sent to the pool.", ("completed", "failed")),
    ):
        rows = [
            ({"pool": pool["name"], "state": state}, pool[state])
            for pool in pools
            for state in states
        ]
        yield _metric(name, about, rows)
    ages = [({"pool": pool["name"]}, pool["waiting_s"]) for pool in pools]
    yield _metric("akshi_pool_waiting_seconds", "Age of the oldest task without a member.", ages)


def _scalar(name: str, about: str, value: float) -> str:
    return _metric(name, about, [({}, value)])


def _metric(name: str, about: str, rows: Iterable[tuple[Labels, float]]) -> str:
    """Format a metric and its series. A name ending in ``_total`` makes it a counter."""
    kind = "counter" if name.endswith("_total") else "gauge"
    lines = [f"# HELP {name} {about}", f"# TYPE {name} {kind}"]
    for labels, value in rows:
        pairs = ",".join(f'{key}="{text.translate(_ESCAPES)}"' for key, text in labels.items())
        lines.append(f"{name}{{{pairs}}} {value}" if pairs else f"{name} {value}")
    return "\n".join([*lines, ""])
