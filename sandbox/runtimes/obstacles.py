"""Explain why part of the jail does not work on this machine, and how to fix it.

The launcher tries the jail and reports the step that failed. System settings are only used to
explain a failure, never to decide whether the jail works.
"""

import errno
import os
import platform
import re
from pathlib import Path
from typing import Final, NamedTuple

from sandbox.kernel import landlock

ROOT = Path("/")  # tests point this at a fake root
_CONTAINER_MARKS: Final = (".dockerenv", "run/.containerenv", "run/secrets/kubernetes.io")
_LANDLOCK_LINUX: Final = (5, 13)


class Obstacle(NamedTuple):
    """A human-readable reason why the jail is unavailable, and its fix."""

    why: str
    remedy: str


def _sysctl(name: str, value: int) -> str:
    """Return the commands that change a kernel setting now, and after each reboot."""
    file = f"/etc/sysctl.d/90-{name.partition('.')[2]}.conf"
    return f"echo {name}={value} | sudo tee {file} && sudo sysctl -p {file}"


DEVELOP_WITHOUT_JAIL: Final = (
    "to develop your own agent without a jail: akshi-node agents dev --tier 2 --plain SOURCE"
)
_DOCKER: Final = "--security-opt seccomp=unconfined --security-opt apparmor=unconfined"
_APPARMOR: Final = Obstacle(
    "AppArmor restricts user namespaces for programs without a profile",
    "akshi-node apparmor | sudo tee /etc/apparmor.d/akshi-node"
    " && sudo apparmor_parser -r /etc/apparmor.d/akshi-node, then start the node with akshi-node",
)
_SELINUX: Final = Obstacle(
    "SELinux denies namespaces to this process",
    "find the rule with sudo ausearch -m avc -ts recent, or run the node as an unconfined user",
)
_LIMIT: Final = Obstacle(
    "the namespace limit is 0 or has been reached", _sysctl("user.max_user_namespaces", 16_384)
)
_SWITCH: Final = Obstacle(
    "unprivileged user namespaces are disabled",
    _sysctl("kernel.unprivileged_userns_clone", 1),
)
_FILTER: Final = Obstacle(
    "a seccomp filter on the node blocks namespaces",
    f"in Docker, start the container with {_DOCKER}; under systemd, remove RestrictNamespaces",
)
# The kernel only allows mounting a new /proc if an existing one is fully visible.
_COVERED_IN_CONTAINER: Final = Obstacle(
    "the container masks parts of /proc, so the jail cannot mount its own /proc",
    "start the container with --security-opt systempaths=unconfined (Docker) or "
    "--security-opt unmask=ALL (Podman); in Kubernetes, set procMount: Unmasked",
)
_COVERED: Final = Obstacle(
    "parts of /proc are masked, so the jail cannot mount its own /proc",
    "under systemd, remove ProtectKernelTunables, ProtectKernelLogs, ProtectHostname and "
    "ProcSubset from the unit",
)


def of_namespaces(step: str, number: int) -> Obstacle:
    """Return the likely cause and fix for a failure to set up the jail's namespaces.

    `step` is what failed: `unshare`, `uid_map`, `mount`, `proc` or `devpts`. `number` is the errno.
    """
    if step == "proc" and number == errno.EPERM:
        return _COVERED_IN_CONTAINER if _is_container() else _COVERED
    if step == "devpts" and number == errno.ENODEV:
        return Obstacle(
            "this kernel has no pseudoterminals", "boot a kernel with CONFIG_UNIX98_PTYS"
        )
    is_root = os.geteuid() == 0
    is_creation = step == "unshare"
    if is_creation and number in {errno.ENOSPC, errno.EUSERS}:
        return _LIMIT
    if is_creation and number == errno.EINVAL:
        return Obstacle(
            "this kernel was built without namespaces", "boot a kernel with CONFIG_USER_NS"
        )
    if is_creation and not is_root and _text("proc/sys/kernel/unprivileged_userns_clone") == "0":
        return _SWITCH
    if _is_container():
        return _of_container(is_root=is_root)
    # Seccomp filters return EPERM. AppArmor and SELinux return EACCES, or fail a later step.
    is_filtered = re.search(r"^Seccomp:\s*2", _text("proc/self/status"), re.MULTILINE)
    if is_creation and number != errno.EACCES and is_filtered:
        return _FILTER
    if has_apparmor_restriction() and not is_root:
        return _APPARMOR
    if has_selinux() and number == errno.EACCES:
        return _SELINUX
    failed = f"{step} fails: {os.strerror(number).lower()}"
    if is_root and is_creation:
        return Obstacle(f"root lacks CAP_SYS_ADMIN ({failed})", "run the node as an ordinary user")
    remedy = "check for AppArmor or SELinux denials: sudo journalctl -k -g denied"
    return Obstacle(f"namespaces cannot be used ({failed})", remedy)


def of_landlock() -> Obstacle:
    """Explain why Landlock is unavailable to this process."""
    number = landlock.failure()
    if number == errno.EOPNOTSUPP:
        return Obstacle("no landlock: it was disabled at boot", _enable_landlock())
    if tuple(map(int, re.findall(r"\d+", platform.release())[:2])) < _LANDLOCK_LINUX:
        return Obstacle("no landlock: this kernel is too old", "boot Linux 5.13 or newer")
    if number == errno.EPERM:
        return Obstacle(
            "no landlock: a seccomp filter on the node blocks it",
            "update the container engine, or allow the landlock calls in its seccomp profile",
        )
    engine = ", and an engine that lets containers use it" if _is_container() else ""
    return Obstacle(
        "no landlock: this kernel was built without it",
        f"use a kernel with CONFIG_SECURITY_LANDLOCK{engine}",
    )


def _enable_landlock() -> str:
    """Return how to boot with Landlock. `lsm=` replaces the list, so it must repeat the others."""
    active = _text("sys/kernel/security/lsm")
    if not re.fullmatch(r"[a-z0-9_,]+", active):
        return "add landlock to lsm= on the kernel command line, and reboot"
    option = f"lsm=landlock,{active}"
    if os.path.exists(ROOT / "usr/sbin/grubby"):  # noqa: PTH110 - no EACCES
        return f"sudo grubby --update-kernel=ALL --args={option}, and reboot"
    if os.path.exists(ROOT / "usr/sbin/update-grub"):  # noqa: PTH110
        return (
            f"""echo 'GRUB_CMDLINE_LINUX="$GRUB_CMDLINE_LINUX {option}"' | """
            "sudo tee -a /etc/default/grub && sudo update-grub, and reboot"
        )
    return f"add {option} to the kernel command line, and reboot"


def has_apparmor_restriction() -> bool:
    """Return whether user namespaces need an AppArmor profile, as on Ubuntu since 24.04."""
    return _text("proc/sys/kernel/apparmor_restrict_unprivileged_userns") == "1"


def has_selinux() -> bool:
    """Return whether SELinux enforces its policy, as on Fedora."""
    return _text("sys/fs/selinux/enforce") == "1"


def _of_container(*, is_root: bool) -> Obstacle:
    options = _DOCKER
    if "container_t" in _text("proc/self/attr/current"):
        options = "--security-opt seccomp=unconfined --security-opt label=disable"
    elif has_apparmor_restriction():
        options = _DOCKER.replace("apparmor=unconfined", "apparmor=akshi-node")
        options += ", after installing the profile of `akshi-node apparmor` on the host"
    user = " as an ordinary user (--user)," if is_root else ""
    return Obstacle("the container denies namespaces", f"start the container{user} with {options}")


def _is_container() -> bool:
    return any(os.path.exists(ROOT / mark) for mark in _CONTAINER_MARKS)  # noqa: PTH110 - no EACCES


def _text(path: str) -> str:
    try:
        return (ROOT / path).read_text(encoding="utf-8", errors="replace").strip()
    except OSError:
        return ""
