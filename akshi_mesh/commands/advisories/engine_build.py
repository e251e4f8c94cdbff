"""Build a patched wasmtime engine from its published crates, verify it, and switch to it."""

import hashlib
import json
import os
import shutil
import subprocess
import sys
from importlib import metadata
from pathlib import Path
from typing import Final

from akshi_mesh.errors import CommandFailed
from akshi_mesh.process.installer import find_program, run_installer
from identity.files import replace_file
from sandbox.advisories.engine import CRATE, buildable_engine
from sandbox.worker.engine_library import MANIFEST, BuiltEngine, engine_folder

_TOOLS: Final = {
    "cargo": "install the current stable Rust with rustup",
    "cmake": "install your system's cmake package",
    "cc": "install a C compiler, such as Debian's build-essential",
}
_CRATE_FILES: Final = ("Cargo.toml", "Cargo.lock", "lib.rs")
_VERIFY: Final = (sys.executable, "-I", "-m", "akshi_mesh.commands.advisories.engine_check")
_UNCHANGED: Final = "the engine was not changed"


def check_prerequisites() -> None:
    """Raise `CommandFailed` now for whatever would fail during or after the long build."""
    require_tools()
    _require_writable()


def require_tools() -> None:
    """Raise `CommandFailed` unless the compilers are installed."""
    missing = [name for name in _TOOLS if find_program(name, os.environ) is None]
    if missing:
        raise CommandFailed(
            f"could not build the engine: {', '.join(missing)} not found",
            hint="; ".join(_TOOLS[name] for name in missing),
        )


def build_library(workspace: Path) -> Path:
    """Compile the engine in `workspace`, and return the library. Cargo's progress goes to stderr.

    Cargo checks every crate against its hash in the shipped lock file. It reuses an earlier build
    in `workspace`, or in `CARGO_TARGET_DIR` if that is set.
    """
    cargo = find_program("cargo", os.environ) or "cargo"
    try:
        workspace.mkdir(parents=True, exist_ok=True)
        for name in _CRATE_FILES:
            shutil.copyfile(CRATE / name, workspace / name)
        build = subprocess.run(
            [cargo, "build", "--release", "--locked", "--message-format=json-render-diagnostics"],
            cwd=workspace,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            check=False,
        )
    except OSError as failure:
        raise CommandFailed(f"could not build the engine: {failure}") from failure
    messages = [json.loads(line) for line in build.stdout.splitlines() if line.startswith(b"{")]
    libraries = [
        message["filenames"][0]
        for message in messages
        if message["reason"] == "compiler-artifact" and message["target"]["kind"] == ["cdylib"]
    ]
    if build.returncode or not libraries:
        raise CommandFailed(
            f"cargo could not build the engine; {_UNCHANGED}",
            hint="fix cargo's error above; if it asks for a newer rustc, run `rustup update`",
        )
    return Path(libraries[-1])


def describe(library: bytes) -> BuiltEngine:
    """Return the manifest of a `library` that `build_library` has built."""
    sha256 = hashlib.sha256(library).hexdigest()
    return BuiltEngine(buildable_engine().number, metadata.version("wasmtime"), sha256)


def install(library: Path) -> BuiltEngine:
    """Copy `library` into this Python environment, verify it, and select it for new processes.

    Raises:
        CommandFailed: The library could not be stored or does not work. The engine is unchanged.
    """
    try:
        data = library.read_bytes()
        built = describe(data)
        is_new = not built.path.exists()
        # The node may run as another user than the one who installed it.
        engine_folder().mkdir(exist_ok=True)
        engine_folder().chmod(0o755)
        replace_file(built.path, data, mode=0o755)
        try:
            verify(built.path)
        except BaseException:
            if is_new:
                built.path.unlink()
            raise
        replace_file(engine_folder() / MANIFEST, built.encode(), mode=0o644)
    except OSError as failure:
        raise CommandFailed(f"could not install the engine: {failure}") from failure
    return built


def deselect() -> bool:
    """Return to the wheel's engine. Return whether a built engine was selected.

    The library stays, because a running node loads it again if its zygote restarts.
    """
    manifest = engine_folder() / MANIFEST
    if not manifest.exists():
        return False
    _require_writable()
    manifest.unlink()
    return True


def verify(library: Path) -> None:
    """Check the version of `library`, and run a test agent with it. Raises `CommandFailed`."""
    command = [*_VERIFY, str(library), buildable_engine().number]
    check = run_installer("the engine's test", command, folder=library.parent)
    if check.returncode:
        why = check.stderr.strip().rpartition("\n")[2] or f"exit code {check.returncode}"
        raise CommandFailed(
            f"the built engine failed its test: {why}; {_UNCHANGED}", hint="akshi-node doctor"
        )


def _require_writable() -> None:
    folder = engine_folder() if engine_folder().exists() else engine_folder().parent
    if not os.access(folder, os.W_OK):
        raise CommandFailed(
            f"could not change the engine: {folder} is not writable",
            hint="run the command as the user who installed akshi-mesh",
        )
