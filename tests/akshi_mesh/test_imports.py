"""A node imports only what its configuration needs, to keep startup fast and memory low."""

import json
import sys
from pathlib import Path

import pytest

from akshi_mesh.features.task import operations as task_operations
from testnet.processes import NodeProcess, agent

pytestmark = pytest.mark.slow("processes")

# Clients, protocols and models that only some agents need.
UNASKED = (
    *("httpx", "httpx2", "mcp", "mcp_types", "keyring", "sqlite_vec", "numpy", "onnxruntime"),
    *("tokenizers", "wasmtime", "rich", "h2", "jinja2", "markdown_it", "argparse", "packaging"),
)
# An `akshi-node` command that prints its loaded modules on exit.
TELLING = (
    "import json, sys; from akshi_mesh.program.main import main\n"
    "main(); print('loaded', json.dumps(sorted(sys.modules)), file=sys.__stderr__)"
)
WAIT_S = 60.0
RAIL = '[[spend.rails]]\nname = "till"\nkind = "webhook"\nurl = "http://127.0.0.1:9/pay"\n'


def loaded(directory: Path, config: str, *, task: str | None) -> set[str]:
    """Return the modules that the node's process had loaded when it exited."""
    node = NodeProcess.create("n", directory, config)
    node.command = (sys.executable, "-c", TELLING)
    node.launch()
    try:
        node.wait_ready()
        if task is not None:
            sent = node.client.call(task_operations.send, task, "hello")
            assert (
                node.client.call(task_operations.wait, sent["id"], wait_s=WAIT_S)["state"]
                == "TASK_STATE_COMPLETED"
            )
    finally:
        node.stop()
        assert node.listener is not None
        node.listener.join(WAIT_S)
    (told,) = [line for line in node.stderr_lines if line.startswith("loaded ")]
    return set(json.loads(told.removeprefix("loaded ")))


def test_minimal_node_imports_no_optional_clients(tmp_path: Path) -> None:
    found = loaded(tmp_path / "n", agent("echo"), task="self/echo")
    assert not found & set(UNASKED)
    assert "akshi_mesh.node" in found


def test_configured_payment_rail_is_imported_at_startup(tmp_path: Path) -> None:
    assert "akshi_mesh.features.spend.webhook" in loaded(tmp_path / "n", RAIL, task=None)
