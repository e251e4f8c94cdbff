"""Find the owner's Rust, Go and Java toolchains, and the settings that expose them in a jail.

Only the parts that a build needs are exposed, because credentials are often stored next to them:
Cargo's `credentials.toml`, Maven's `conf/settings.xml` and the JDK's `conf/management`.
"""

import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from akshi_mesh.process.installer_settings import cargo_home, find_installer, go_root
from sandbox.jail.policy import SYSTEM
from sandbox.runtimes.native.workspace_jail import why_not_readable

_JAIL_PATH: Final = ("/usr/local/bin", "/usr/bin", "/bin")
_MAVEN_PARTS: Final = ("bin", "boot", "lib", "conf/logging")
_JDK_PARTS: Final = (
    *("bin", "lib", "jre", "jmods", "include", "release"),
    *("conf/security", "conf/logging.properties", "conf/jaxp.properties"),
)


@dataclass(frozen=True, slots=True)
class HostToolchain:
    """A toolchain that only works in the workspace jail with additional settings."""

    program: Path  # the main executable, whose directory must be on the agent's PATH
    parts: tuple[Path, ...]  # the files and directories that it needs, which may not all exist
    environment: dict[str, str] = field(default_factory=dict)  # its variables other than PATH

    @property
    def read(self) -> list[str]:
        """The toolchain's paths that the agent must be granted read access to.

        This omits missing paths, and system directories that the sandbox already exposes.
        """
        return [str(part) for part in self.parts if os.path.exists(part) and not _is_system(part)]  # noqa: PTH110 - never raises


def find_toolchains(empty_directory: Path) -> tuple[list[HostToolchain], list[str]]:
    """Find the Rust, Go and Java toolchains that need extra settings to work in an agent's sandbox.

    Return them, and a message for each installed toolchain that an agent cannot use.
    """
    toolchains = []
    notes = []
    for name, describe in (
        ("cargo", _rust),
        ("go", lambda _program: _go(empty_directory)),
        ("mvn", _maven),
        ("javac", _jdk),
    ):
        if not (found := find_installer(name)):
            continue
        program = Path(found).absolute()
        toolchain = describe(program)
        is_in_jail = str(program.parent) in _JAIL_PATH and _is_system(program.resolve())
        if is_in_jail and not (toolchain and toolchain.read):
            continue
        if toolchain is None:
            notes.append(
                f"did not recognize how {program} is installed; to let the agent use it, add its "
                "directories to the agent's `read`, and set PATH in its `environment`"
            )
        elif why := _why_not_exposed(toolchain):
            notes.append(f"the agent cannot use {program}: {why}")
        else:
            toolchains.append(toolchain)
    return toolchains, notes


def toolchain_environment(toolchains: Sequence[HostToolchain], agent: Path) -> dict[str, str]:
    """Return the environment variables with which the executable `agent` finds `toolchains`."""
    if not toolchains:
        return {}
    environment: dict[str, str] = {}
    directories = [str(agent.parent)]
    for toolchain in toolchains:
        environment |= toolchain.environment
        directories.append(str(toolchain.program.parent))
    # System directories come last, so that an older system package does not shadow a toolchain.
    first = [directory for directory in directories if directory not in _JAIL_PATH]
    return environment | {"PATH": ":".join(dict.fromkeys((*first, *_JAIL_PATH)))}


def _rust(cargo: Path) -> HostToolchain | None:
    # Any other directory, such as ~/bin, may also contain the owner's private scripts.
    directory = cargo.resolve().parent
    is_usual = directory == (cargo_home() / "bin").resolve() or _is_system(directory)
    rustup_home = Path(os.environ.get("RUSTUP_HOME") or Path.home() / ".rustup").resolve()
    if not (is_usual and (directory / "rustup").exists() and rustup_home.is_dir()):
        return None
    environment = {"RUSTUP_HOME": str(rustup_home)}
    return HostToolchain(directory / "cargo", (directory, rustup_home), environment)


def _go(empty_directory: Path) -> HostToolchain | None:
    root = go_root(empty_directory)
    if root is None or not (root / "bin/go").exists():
        return None
    return HostToolchain(root / "bin/go", (root,))


def _maven(mvn: Path) -> HostToolchain | None:
    root = mvn.resolve().parent.parent
    if not (root / "bin/m2.conf").exists():
        return None
    return HostToolchain(root / "bin/mvn", tuple(root / part for part in _MAVEN_PARTS))


def _jdk(javac: Path) -> HostToolchain | None:
    root = javac.resolve().parent.parent
    if not (root / "release").is_file():
        return None
    parts = tuple(root / part for part in _JDK_PARTS)
    return HostToolchain(root / "bin/javac", parts, {"JAVA_HOME": str(root)})


def _why_not_exposed(toolchain: HostToolchain) -> str:
    for path in toolchain.read:
        if why := why_not_readable(path, hidden=()):  # the jail checks for the node's own files
            return f"{path}: {why}"
        if cargo_home().resolve().is_relative_to(path):
            return (
                f"{path} contains CARGO_HOME, where Cargo stores credentials; list only the "
                "subdirectories that a build needs in the agent's `read`"
            )
    return ""


def _is_system(path: Path) -> bool:
    return any(path.is_relative_to(directory) for directory in SYSTEM)
