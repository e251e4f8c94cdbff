"""Agents work under the systemd unit's restrictions, which are simulated from its text."""

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest

from akshi_mesh.commands.service.commands import UNIT
from testnet.processes import NodeProcess
from tests.akshi_mesh.features.node.doctor_report import NATIVE, doctor
from tests.akshi_mesh.features.service.reader_agent import READER
from tests.machines import command, failing, filtered

pytestmark = pytest.mark.slow("extended")

ROOT = Path(__file__).parents[4]
# The system calls that systemd denies for each directive. See systemd.exec(5) and
# src/shared/seccomp-util.c.
RULES = {
    "NoNewPrivileges=yes": [],  # `filtered` sets it
    "SystemCallArchitectures=native": [],  # every filter starts with this check
    "LockPersonality=yes": failing("personality", errno.EPERM),
    "RestrictRealtime=yes": [
        line
        for policy in (os.SCHED_FIFO, os.SCHED_RR)
        for line in failing("sched_setscheduler", errno.EPERM, argument=1, value=policy)
    ],
    "RestrictSUIDSGID=yes": failing("openat2", errno.ENOSYS),  # a filter cannot read its mode
    "RestrictNamespaces=yes": failing("unshare", errno.EPERM),
}
SETTINGS = {
    "UMask=0077": "import os; os.umask(0o077)",
    "LimitCORE=0": "import resource; resource.setrlimit(resource.RLIMIT_CORE, (0, 0))",
}
OF_THE_MANAGER = (
    "Type=",
    "Delegate=",
    "Exec",
    "Restart",
    "KillMode=",
    "OOM",
    "Timeout",
    "PassEnvironment=",
    "#",
)


def under(unit: str) -> str:
    """Return statements that restrict a process as systemd would. Unknown lines raise KeyError."""
    section = unit.partition("[Service]\n")[2].partition("\n[")[0]
    lines = [line for line in section.splitlines() if line and not line.startswith(OF_THE_MANAGER)]
    rules = [RULES[line] for line in lines if line not in SETTINGS]
    return "\n".join([*(SETTINGS[line] for line in lines if line in SETTINGS), filtered(*rules)])


def test_mount_tests_pass_under_unit_restrictions() -> None:
    program = f"{under(UNIT)}\nimport pytest, sys; sys.exit(pytest.main())"
    argv = [sys.executable, "-c", program, "-xq", "tests/sandbox/agents/test_mounts.py"]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


def test_agents_of_both_tiers_work_under_the_unit(tmp_path: Path) -> None:
    for folder in ("shelf", "shell"):
        (tmp_path / folder).mkdir()
    (tmp_path / "shelf" / "a.txt").write_text("tea")
    (tmp_path / "reader.py").write_text(
        "import akshi\ndef answer(task): return akshi.filesystem.read_file(task.text).decode()"
    )
    (tmp_path / "runtime.toml").write_text(NATIVE + READER)
    node = NodeProcess.create("n", tmp_path / "n", "")
    node.config, node.command = tmp_path / "runtime.toml", command(under(UNIT))
    node.launch()
    try:
        node.wait_ready()
        assert node.client.ask("self/reader", "/shelf/a.txt") == "tea"
        assert node.client.ask("self/shell", "hello") == "hello"
    finally:
        node.stop()


def test_doctor_finds_a_node_whose_unit_denies_openat2(tmp_path: Path) -> None:
    node = NodeProcess.create("n", tmp_path / "n", "")
    node.command = command(under(UNIT.replace("[Service]\n", "[Service]\nRestrictSUIDSGID=yes\n")))
    node.launch()
    try:
        node.wait_ready()
        found = doctor(node.home.path)
    finally:
        node.stop()
    assert "files" not in found
    assert "service install" in found["files in the node"]["remedy"]
