"""Removing the folder of an optional feature and its name removes the feature."""

import re
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

from akshi_mesh.feature import CORE, FEATURES
from akshi_mesh.features.dashboard import operations as dashboard
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from identity.keys import SigningKey
from testnet.processes import NodeProcess, agent

ROOT = Path(__file__).parents[2]
OPTIONAL = sorted(set(FEATURES) - CORE)
NAMED = re.compile(r'(?:import akshi_mesh\.features\.|from akshi_mesh\.features\.|load\(")(\w+)')


def command_with(features: frozenset[str]) -> tuple[str, ...]:
    """Return `akshi-node`, in which the import of another feature fails as if it were deleted."""
    removed = sorted(set(FEATURES) - features)
    program = f"""
import sys, akshi_mesh.feature as feature
feature.FEATURES = tuple(name for name in feature.FEATURES if name not in {removed})
sys.modules.update(("akshi_mesh.features." + name, None) for name in {removed})
from akshi_mesh.cli.main import main
sys.exit(main())
"""
    return sys.executable, "-c", program


def test_a_node_with_only_the_core_runs_a_task_and_changes_trust(tmp_path: Path) -> None:
    node = NodeProcess.create("n", tmp_path / "n", agent("echo"))
    node.command = command_with(CORE)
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


def pages_linked_from(login: str) -> dict[str, int]:
    """Log in, and follow every link of the dashboard; return the status of each path."""
    url, cookie, statuses = urlsplit(login), "", dict[str, int]()
    todo = [url.path]
    while todo:
        path = todo.pop()
        if path in statuses:
            continue
        with closing(HTTPConnection("127.0.0.1", url.port, timeout=60)) as connection:
            connection.request("GET", path, headers={"host": url.netloc, "cookie": cookie})
            reply = connection.getresponse()
            statuses[path] = reply.status
            cookie = cookie or reply.headers["set-cookie"].partition(";")[0]
            todo += ["/", *re.findall(r'<a [^>]*href="(/[\w/]*)"', reply.read().decode())]
    return statuses


def test_the_dashboard_hides_the_pages_of_removed_features(tmp_path: Path) -> None:
    node = NodeProcess.create("n", tmp_path / "n", agent("echo"))
    node.command = command_with(CORE | {"dashboard"})
    node.launch()
    try:
        node.wait_ready()
        statuses = pages_linked_from(node.client.call(dashboard.open_).url)
    finally:
        node.stop()
    assert set(statuses.values()) == {200}
    assert {"/", "/peers", "/agents/echo", "/audit"} <= statuses.keys()
    assert not {"/spending", "/peers/invite"} & statuses.keys()


def test_only_gateways_for_clients_depend_on_an_optional_feature() -> None:
    """This also finds imports inside functions, which a running node may never reach."""
    found = set()
    for path in (ROOT / "akshi_mesh").rglob("*.py"):
        text, place = path.read_text(), path.relative_to(ROOT / "akshi_mesh").parts[:2]
        for name in set(NAMED.findall(text)).intersection(OPTIONAL):
            if place != ("features", name) and f'has("{name}"' not in text:
                found.add(("/".join(place), name))
    found.discard(("gateways/dashboard", "dashboard"))
    assert all(place.startswith("gateways/") for place, _ in found)
    assert {name for _, name in found} == {"blob", "client", "inference"}
