"""Removing the folder of an optional feature and its name removes the feature."""

import re
import sys
from pathlib import Path

from akshi_mesh.feature import CORE, FEATURES
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from identity.keys import SigningKey
from testnet.processes import NodeProcess, agent

ROOT = Path(__file__).parents[2]
OPTIONAL = sorted(set(FEATURES) - CORE)
# `akshi-node`, in which an import of an optional feature fails as if its folder were deleted.
ONLY_THE_CORE = f"""
import sys, akshi_mesh.feature as feature
feature.FEATURES = tuple(name for name in feature.FEATURES if name in feature.CORE)
sys.modules.update(("akshi_mesh.features." + name, None) for name in {OPTIONAL})
from akshi_mesh.cli.main import main
sys.exit(main())
"""
NAMED = re.compile(r'(?:import akshi_mesh\.features\.|from akshi_mesh\.features\.|load\(")(\w+)')


def test_a_node_with_only_the_core_runs_a_task_and_changes_trust(tmp_path: Path) -> None:
    node = NodeProcess.create("n", tmp_path / "n", agent("echo"))
    node.command = (sys.executable, "-c", ONLY_THE_CORE)
    node.launch()
    try:
        node.wait_ready()
        sent = node.client.call(tasks.send, "self/echo", "hello")
        ended = node.client.call(tasks.wait, sent["id"], wait_s=60.0)
        peer = str(SigningKey.from_seed(bytes(32)).did)
        node.client.call(trust.add, peer)
        node.client.call(trust.remove, peer)
    finally:
        node.stop()
    assert ended["state"] == "TASK_STATE_COMPLETED"


def test_only_gateways_depend_on_an_optional_feature() -> None:
    """This also finds imports inside functions, which a running node may never reach."""
    found = set()
    for path in (ROOT / "akshi_mesh").rglob("*.py"):
        text, place = path.read_text(), path.relative_to(ROOT / "akshi_mesh").parts[:2]
        for name in set(NAMED.findall(text)).intersection(OPTIONAL):
            if place != ("features", name) and f'has("{name}"' not in text:
                found.add(("/".join(place), name))
    assert {one for one in found if not one[0].startswith("gateways/")} == set()
