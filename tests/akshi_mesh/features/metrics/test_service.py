"""Metrics are valid Prometheus output, and contain only numbers."""

import json
import os
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.api.operation import Caller
from akshi_mesh.features.client.service import SCOPES
from akshi_mesh.features.metrics import operations
from akshi_mesh.features.metrics.service import PEERS_MAX, MetricsService
from sandbox.rules.budget import Money
from sync.storage.database import Database
from tests.akshi_mesh.gateways.dashboard.pages.world import AGENT, EVIL, peer
from tests.akshi_mesh.gateways.dashboard.serving import STATUS

pytestmark = pytest.mark.slow("processes")

BOARD = Path(__file__).parents[4] / "docs/howto/grafana.json"
PROMTOOL = Path(__file__).parents[4] / ".venv-agents" / "promtool"
LINE = re.compile(r'([a-z_]+)(?:\{((?:[a-z]+="(?:[^"\\\n]|\\["\\n])*",?)+)\})? [0-9.e-]+')
STATE: Any = {
    **STATUS,
    "started_ms": 1_000,
    "log_lines_dropped": 0,
    "tasks": {"sent": 3, "acknowledged": 1, "queued": 2, "expired": 0, "refused": 0},
    "refusals": {EVIL: 2},
    "journals": [{"name": EVIL, "entries": 4}],
    "warnings": [EVIL],
    "loop": {"turns": {}, "held": 1, "last": None, "worst": {"ms": 80, "place": EVIL}},
    "agents": [
        {
            **AGENT,
            "tasks_waiting": 2,
            "tasks_parked": 5,
            "tasks_completed": 7,
            "tasks_failed": 1,
            "restarts": 0,
            "run_seconds": 0.5,
        }
    ],
}


def peers(count: int) -> list[Any]:
    up = {"state": "linked", "round_trip_ms": 2.5, "bytes_in": 1, "bytes_out": 2}
    return [peer(f"p{number}", **up) for number in range(count)]


def metrics(tmp_path: Path, **changed: Any) -> str:
    database = Database.open(str(tmp_path / "node.db"), schemas=())
    spent = [("clerk", Money.parse("1.25EUR"))]
    state = {**STATE, "peers": peers(1), **changed}
    text = MetricsService(lambda: state, lambda: (False, spent), database).text()
    database.close()
    return text


def test_metrics_lines_are_well_formed_and_omit_untrusted_text(tmp_path: Path) -> None:
    text = metrics(tmp_path)
    assert text.endswith("\n")
    for line in text.splitlines():
        assert line.startswith(("# HELP ", "# TYPE ")) or LINE.fullmatch(line), line
    assert "script" not in text
    for line in (
        'akshi_agent_tasks{agent="clerk",state="waiting"} 2',
        'akshi_agent_tasks{agent="clerk",state="parked"} 5',
        'akshi_agent_calls_total{agent="clerk",answer="allowed"} 1',
        'akshi_peer_round_trip_seconds{peer="p0"} 0.0025',
        'akshi_spent_today{agent="clerk",currency="EUR"} 1.25',
        "akshi_loop_held_max_seconds 0.08",
    ):
        assert line in text.splitlines()


def test_names_are_escaped_and_limited(tmp_path: Path) -> None:
    odd = metrics(tmp_path, agents=[{**STATE["agents"][0], "name": 'a"} 1\n\\'}])
    assert 'akshi_agent_ready{agent="a\\"} 1\\n\\\\"} 0' in odd.splitlines()
    many = metrics(tmp_path, peers=peers(PEERS_MAX + 9))
    assert many.count("akshi_peer_linked{") == PEERS_MAX
    assert "akshi_peers_without_series 9" in many.splitlines()
    assert f'akshi_peers{{state="linked"}} {PEERS_MAX + 9}' in many.splitlines()


def test_dashboard_and_reference_page_match_exported_metrics(tmp_path: Path) -> None:
    known: dict[str, set[str]] = {}
    for line in metrics(tmp_path).splitlines():
        if found := LINE.fullmatch(line):
            known[found[1]] = {"instance", *re.findall(r'(\w+)="', found[2] or "")}
    page = (BOARD.parents[1] / "reference" / "operation.md").read_text()
    assert {name for name in known if f"`{name}`" not in page} == set()
    board = json.loads(BOARD.read_text())
    targets = [target for panel in board["panels"] for target in panel["targets"]]
    assert len(targets) > 10
    for target in targets:
        (name,) = re.findall(r"\w+_\w+", target["expr"])
        used = re.findall(r'(\w+)=~?"', target["expr"])
        used += re.findall(r"{{(\w+)}}", target["legendFormat"])
        assert set(used) <= known[name], target


def test_promtool_accepts_metrics_and_dashboard_queries(tmp_path: Path) -> None:
    if not PROMTOOL.exists():
        assert not os.environ.get("AKSHI_TOOLCHAINS"), "no promtool: make promtool"
        pytest.skip("no promtool: make promtool")

    def check(*command: str | Path, text: str = "") -> None:
        done = subprocess.run(
            [PROMTOOL, "check", *command], check=False, input=text, capture_output=True, text=True
        )
        assert (done.returncode, done.stderr) == (0, ""), done

    check("metrics", text=metrics(tmp_path))
    board = json.loads(BOARD.read_text())
    queries = [target["expr"] for panel in board["panels"] for target in panel["targets"]]
    rules = [{"record": f"q{number}", "expr": query} for number, query in enumerate(queries)]
    file = tmp_path / "rules.json"
    file.write_text(json.dumps({"groups": [{"name": "board", "rules": rules}]}))
    check("rules", file)


def test_metrics_require_metrics_read_scope() -> None:
    def client(right: str) -> Caller:
        return Caller("prometheus", SCOPES[right], agents=frozenset())

    operations.read.admit(client("metrics:read"))
    for right in SCOPES.keys() - {"metrics:read"}:
        with pytest.raises(Denied):
            operations.read.admit(client(right))
