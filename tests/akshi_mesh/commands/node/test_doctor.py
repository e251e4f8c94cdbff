"""`doctor` and startup probe the jail, and report a cause and fix for this machine."""

import errno
import os
import platform
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from akshi_mesh.api.errors import ControlError, Denied
from akshi_mesh.client import NotCompleted
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.journal import operations as journal
from akshi_mesh.process import installation
from akshi_mesh.program.main import main
from sandbox.kernel import landlock
from sandbox.runtimes import obstacles
from sandbox.runtimes.native import program
from testnet.processes import NodeProcess, agent
from tests.akshi_mesh.features.node.doctor_report import NATIVE, doctor
from tests.machines import (
    MACOS,
    ORDINARY,
    command,
    failing,
    filtered,
    user_namespaces_without_rights,
    with_settings,
)

pytestmark = pytest.mark.slow("extended")

UBUNTU = {"proc/sys/kernel/apparmor_restrict_unprivileged_userns": "1"}
FILTER = {"proc/self/status": "Name:\tpython\nSeccomp:\t2"}
FEDORA = {"sys/fs/selinux/enforce": "1"}
DOCKER = {".dockerenv": "", **FILTER}
PODMAN = {"run/.containerenv": "", "proc/self/attr/current": "system_u:system_r:container_t:s0"}


@pytest.fixture
def root() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)
        yield Path(folder)


def whole_log(node: NodeProcess) -> str:
    """Return the complete log of a node that has exited."""
    assert node.listener is not None, "it was launched"
    node.listener.join(60)
    return "\n".join(node.stderr_lines)


def test_doctor_detects_ubuntu_apparmor_userns_restriction(root: Path) -> None:
    machine = (
        with_settings(root, UBUNTU | FILTER),
        ORDINARY,
        filtered(user_namespaces_without_rights()),
    )
    found = doctor(root / "home", *machine)
    assert "namespaces no" in found["system"]["why"]
    assert "AppArmor restricts user namespaces" in found["programs"]["why"]
    assert "sudo apparmor_parser -r" in found["programs"]["why"]
    assert "cannot run" not in found["programs"]["why"]
    assert "agents dev --tier 2 --plain" in found["programs"]["why"]


def test_startup_in_docker_logs_required_options(root: Path, tmp_path: Path) -> None:
    node = NodeProcess.create("n", tmp_path / "n", "")
    node.command = command(with_settings(root, DOCKER), filtered(failing("unshare", errno.EPERM)))
    node.launch()
    try:
        node.wait_ready()
    finally:
        node.stop()
    log = whole_log(node)
    assert "user_namespaces=False" in log
    assert "--security-opt seccomp=unconfined" in log
    assert "can run" not in log
    assert not [line for line in node.stderr_lines if "ok=True" in line and "cannot run" in line]


def test_doctor_distinguishes_missing_landlock_from_old_kernel(root: Path) -> None:
    found = doctor(root / "home", filtered(failing("landlock_create_ruleset", errno.ENOSYS)))
    assert "namespaces yes" in found["system"]["why"]
    for what in ("isolation", "programs"):
        assert "built without" in found[what]["why"]
        assert "5.13" not in found[what]["why"]


@pytest.mark.skipif(os.geteuid() != 0, reason="it is about root")
def test_root_on_ubuntu_runs_a_native_agent_without_a_user_namespace(tmp_path: Path) -> None:
    (tmp_path / "shell").mkdir()
    (tmp_path / "runtime.toml").write_text(NATIVE)
    node = NodeProcess.create("n", tmp_path / "n", "")
    node.config = tmp_path / "runtime.toml"
    node.command = command(filtered(user_namespaces_without_rights()))
    node.launch()
    try:
        node.wait_ready()
        assert node.client.ask("self/shell", "hello") == "hello"
    finally:
        node.stop()
    assert "user_namespaces=False" in whole_log(node)


@pytest.mark.parametrize(
    ("files", "uid", "step", "error", "said"),
    [
        (UBUNTU, 1000, "unshare", errno.EACCES, "akshi-node apparmor"),
        (UBUNTU | FILTER, 1000, "unshare", errno.EPERM, "RestrictNamespaces"),
        (DOCKER, 1000, "mount", errno.EACCES, "apparmor=unconfined"),
        (DOCKER, 0, "unshare", errno.EPERM, "--user"),
        (DOCKER | UBUNTU, 1000, "uid_map", errno.EPERM, "apparmor=akshi-node"),
        (PODMAN | FEDORA, 1000, "mount", errno.EACCES, "label=disable"),
        (FEDORA, 1000, "unshare", errno.EACCES, "ausearch"),
        (FEDORA, 1000, "unshare", errno.ENOSPC, "user.max_user_namespaces"),
        ({"proc/sys/kernel/unprivileged_userns_clone": "0"}, 1, "unshare", 1, "userns_clone=1"),
        ({}, 1000, "unshare", errno.EINVAL, "CONFIG_USER_NS"),
        ({}, 0, "unshare", errno.EPERM, "ordinary user"),
    ],
)
def test_each_namespace_obstacle_has_specific_hint(
    root, monkeypatch, files, uid, step, error, said
) -> None:
    with_settings(root, files)
    monkeypatch.setattr(obstacles, "ROOT", root)
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    assert said in obstacles.of_namespaces(step, error).remedy


@pytest.mark.parametrize(
    ("release", "error", "said"),
    [
        ("5.10.0-28-amd64", errno.ENOSYS, "5.13"),
        ("6.18.0+rpt-rpi-v8", errno.ENOSYS, "CONFIG_SECURITY_LANDLOCK"),
        ("6.8.0", errno.EOPNOTSUPP, "lsm="),
        ("6.8.0", errno.EPERM, "seccomp profile"),
    ],
)
def test_each_cause_of_missing_landlock_has_specific_hint(
    monkeypatch, release, error, said
) -> None:
    monkeypatch.setattr(platform, "release", lambda: release)
    monkeypatch.setattr(landlock, "failure", lambda: error)
    assert said in obstacles.of_landlock().remedy


@pytest.mark.parametrize(
    ("tool", "command"),
    [
        ("usr/sbin/grubby", "sudo grubby --update-kernel=ALL --args=lsm=landlock,capability,bpf"),
        (
            "usr/sbin/update-grub",
            """echo 'GRUB_CMDLINE_LINUX="$GRUB_CMDLINE_LINUX lsm=landlock,capability,bpf"' | """,
        ),
        ("other", "add lsm=landlock,capability,bpf to the kernel command line"),
    ],
)
def test_hint_for_disabled_landlock_keeps_the_other_security_modules(
    root, monkeypatch, tool, command
) -> None:
    with_settings(root, {"sys/kernel/security/lsm": "capability,bpf", tool: ""})
    monkeypatch.setattr(obstacles, "ROOT", root)
    monkeypatch.setattr(landlock, "failure", lambda: errno.EOPNOTSUPP)
    assert obstacles.of_landlock().remedy.startswith(command)


def test_old_landlock_abi_cannot_replace_namespaces(monkeypatch: pytest.MonkeyPatch) -> None:
    old = "from sandbox.kernel import landlock; landlock.abi = lambda: 4"
    launch = "from sandbox.jail.launcher import main; main(['probe'])"
    launcher = "\n".join((filtered(failing("unshare", errno.ENOSPC)), old, launch))
    monkeypatch.setattr(landlock, "abi", lambda: 4)
    found = program.probe([sys.executable, "-c", launcher])
    assert found.level is None
    assert "landlock ABI 4" in found.why
    assert "max_user_namespaces" in found.remedy


def test_apparmor_profile_names_escaped_command_path(tmp_path, monkeypatch, capsys) -> None:
    odd = tmp_path / 'a "b" *' / "akshi-node"
    monkeypatch.setattr(installation, "installed_command", lambda: odd)
    assert main(["apparmor"]) == 0
    printed = capsys.readouterr().out
    assert f'akshi-node "{tmp_path}/a \\"b\\" \\*/akshi{{,-node}}" flags=(unconfined)' in printed
    assert "  userns,\n" in printed


def test_macos_runs_no_agent_until_owner_enables_wasm_only(tmp_path: Path) -> None:
    node = NodeProcess.create("n", tmp_path / "n", agent("echo"))
    node.command = command(MACOS)
    node.launch()
    try:
        status = node.wait_ready()
        assert "akshi-node wasm-only" in status["sandbox"]["why"]
        node.client.call(journal.append, "notes", "kept")
        assert node.client.call(agents.start, "echo")["state"] == "stopped"
        with pytest.raises(Denied, match="akshi-node wasm-only"):  # as `agents dev` does
            node.client.call(agents.reload, "echo")
        with pytest.raises(NotCompleted, match="akshi-node wasm-only"):
            node.client.ask("self/echo", "hello")
        found = doctor(node.home.path, MACOS)
        assert "macOS has no jail" in found["isolation"]["why"]
        assert found["isolation"]["remedy"].startswith("akshi-node wasm-only")
        assert "test agent" not in found
        assert found["node"]["ok"]
        argv = [*node.command, "stop", "--home", str(node.home.path)]
        subprocess.run(argv, check=True, capture_output=True)
    finally:
        node.stop()
    assert "internal error" not in whole_log(node)


def test_doctor_reports_masked_proc_for_workspace_jail(root: Path) -> None:
    (root / "home").mkdir()
    (root / "shop" / ".git").mkdir(parents=True)
    acp = f'source = "{root}/shop"\nprotocol = "acp"\nworkspace = "{root}/shop"\n'
    (root / "home" / "runtime.toml").write_text(NATIVE + acp)
    # tests/sandbox/jail/test_workspace_jail.py gets this result from the real kernel.
    covered = "from sandbox.runtimes.native import workspace_jail\n"
    covered += f"workspace_jail.probe_lines = lambda *_: ('no-namespaces', 'proc {errno.EPERM}')\n"
    found = doctor(root / "home", with_settings(root, DOCKER), covered)["workspaces"]
    assert not found["ok"]
    assert "the container masks parts of /proc" in found["why"]
    assert "systempaths=unconfined" in found["remedy"]


def test_agent_reload_fails_fast_without_seccomp(tmp_path: Path) -> None:
    """`agents dev` reloads a temporary agent, and then waits for a task."""
    node = NodeProcess.create("n", tmp_path / "n", agent("echo"))
    node.command = command(filtered(failing("seccomp", errno.ENOSYS)))
    node.launch()
    try:
        node.wait_ready()
        assert node.client.call(agents.start, "echo")["state"] == "stopped"
        with pytest.raises(ControlError, match="does not allow seccomp"):
            node.client.call(agents.reload, "echo")
    finally:
        node.stop()
