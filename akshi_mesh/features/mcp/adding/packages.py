"""Install a server's package from npm or PyPI without running any of its code.

npm runs with scripts disabled. uv only accepts wheels, and only starts the new environment's Python
while the environment is empty. The package's code therefore first runs in the jail.
"""

import json
import os
import re
import shutil
import sys
from collections.abc import Callable, Mapping
from importlib.metadata import Distribution, distributions
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name

from akshi_mesh.errors import CommandFailed, UsageError
from akshi_mesh.features.mcp.adding.recipe import Package
from akshi_mesh.process import npm
from akshi_mesh.process.installer import make_world_readable, output_of

_NPM_NAME: Final = re.compile(r"(@\w[\w.-]*/)?\w[\w.-]*(@[\w.+^~<>=*| -]+)?", re.ASCII)
_BUILD: Final = (
    "its build would run outside the jail; build it yourself, and add the resulting program"
)


def install(package: Package, folder: Path, note: Callable[[str], None]) -> tuple[str, ...]:
    """Install `package` into the empty `folder`, and return the argv that starts it.

    Raises:
        UsageError: the package is not from the registry, or lacks the requested executable.
        CommandFailed: npm or uv failed.
    """
    is_npm = package.registry == "npm"
    argv = _from_npm(package, folder, note) if is_npm else _from_pypi(package, folder)
    make_world_readable(folder)
    return argv


def reinstall(program: Path, folder: Path, python: str | None, note: Callable[[str], None]) -> None:
    """Reinstall the packages from an MCP server's virtual environment into a new one in `folder`.

    `program` is the server's executable in the old environment. All versions are kept if possible.
    If that fails, the dependencies are updated, but not the server. Raises the same errors as
    `install`.
    """
    exact = []
    relaxed = []
    for found in _distributions(program.parent.parent):
        # The index may have an unrelated package with the same name as a local wheel.
        wheel = _local_wheel(found)
        pin = wheel or f"{found.name}=={found.version}"
        is_server = f"/bin/{program.name}," in (found.read_text("RECORD") or "")
        exact.append(pin)
        relaxed.append(pin if wheel or is_server else found.name)
    if not exact:
        raise UsageError("the server's packages were deleted; add it again with --replace")
    try:
        install(Package("pypi", tuple(exact), program.name, (), python), folder, note)
    except CommandFailed:
        shutil.rmtree(folder)
        folder.mkdir()
        install(Package("pypi", tuple(relaxed), program.name, (), python), folder, note)
        note("the server's dependencies were updated, because the old versions failed to install")


def _distributions(environment: Path) -> list[Distribution]:
    return list(distributions(path=list(map(str, environment.glob("lib/*/site-packages")))))


def _local_wheel(installed: Distribution) -> str | None:
    """Return the wheel that a package was installed from (PEP 610), or None for an index.

    Raises:
        UsageError: the wheel is no longer available.
    """
    origin = installed.read_text("direct_url.json")
    if origin is None:
        return None
    try:
        wheel = _file(unquote(json.loads(origin)["url"]).removeprefix("file://"), ".whl")
    except ValueError, LookupError, TypeError, AttributeError:
        wheel = None
    if wheel is None:
        raise UsageError(
            f"could not find the wheel that {installed.name} was installed from; add the server "
            "again with --replace"
        )
    return wheel


def _from_npm(package: Package, folder: Path, note: Callable[[str], None]) -> tuple[str, ...]:
    wanted = [_file(written, ".tgz") or written for written in package.wanted]
    for spec in package.wanted:
        if not (_file(spec, ".tgz") or _NPM_NAME.fullmatch(spec)):
            raise UsageError(f"{spec[:80]!r} is not an npm registry package: {_BUILD}")
    npm.install(wanted, folder, needed_by="this server")
    locked = _json(folder / "package-lock.json").get("packages", {})
    if unbuilt := [key for key, entry in locked.items() if entry.get("hasInstallScript")]:
        skipped = ", ".join(key.rpartition(f"{npm.MODULES}/")[2] for key in unbuilt)
        note(f"the install scripts of {skipped} were not run")
    programs: dict[str, Path] = {}
    names = list(_json(folder / "package.json").get("dependencies", {}))
    for name in names:
        path = folder / npm.MODULES / name
        bins = _json(path / "package.json").get("bin") or {}
        bins = bins if isinstance(bins, dict) else {name.rpartition("/")[2]: bins}
        programs |= {key: (path / str(file)).resolve() for key, file in bins.items()}
    script = _chosen(programs, package, default=names[0].rpartition("/")[2] if names else "")
    if not (script.is_relative_to(folder.resolve()) and script.is_file()):
        raise UsageError(f"{package.wanted[0]} does not contain the executable that it declares")
    with script.open("rb") as file:
        first = file.readline(256)
    if first.startswith((b"\x7fELF", b"#!")) and b"node" not in first:
        script.chmod(0o755)
        return (str(script),)
    return (npm.node_of("this server")[0], str(script))


def _from_pypi(package: Package, folder: Path) -> tuple[str, ...]:
    from uv import find_uv_bin

    wanted = [_file(spec, ".whl") or _requirement(spec) for spec in package.wanted]
    uv = find_uv_bin()
    python = package.python or sys.executable
    index = os.environ.get("PIP_INDEX_URL")
    settings = {"UV_COMPILE_BYTECODE": "0", "UV_LINK_MODE": "copy", "UV_VENV_SEED": "0"}
    if index and not {"UV_DEFAULT_INDEX", "UV_INDEX_URL"} & os.environ.keys():
        settings["UV_DEFAULT_INDEX"] = index
    output_of([uv, "venv", "-q", "--no-project", "--python", python, str(folder)], folder, settings)
    only_wheels = ("--no-build", "--python", str(folder))
    output_of([uv, "pip", "install", "-q", *only_wheels, "--", *wanted], folder, settings)
    # If Node.js is present, readabilipy (used by mcp-server-fetch) runs `npm install` in its own
    # directory, which is read-only in the jail. Without this file, it uses its Python extractor.
    for manifest in folder.glob("lib/*/site-packages/readabilipy/javascript/package.json"):
        manifest.unlink()
    first = wanted[0]
    name = Path(first).name.partition("-")[0] if first.startswith("/") else Requirement(first).name
    programs = {
        point.name: folder / "bin" / point.name
        for found in _distributions(folder)
        if package.command or canonicalize_name(found.name) == canonicalize_name(name)
        for point in found.entry_points.select(group="console_scripts")
    }
    if (binary := folder / "bin" / Path(package.command or name).name).is_file():
        programs[binary.name] = binary
    program = _chosen(programs, package, default=name)
    with program.open("rb") as file:
        # If the path is long or has a space, the shebang is a shell wrapper, and the jail would not
        # know to mount Python. So name the interpreter explicitly.
        is_python = file.read(2) == b"#!" and b"python" in file.read(4_096)
    return (str(folder / "bin/python"), str(program)) if is_python else (str(program),)


def _requirement(written: str) -> str:
    """Convert a spec such as uvx's `name@1.2` or `name@latest` to PEP 508. Raises UsageError."""
    text = re.sub(r"@(?=\d)", "==", written.removesuffix("@latest"))
    try:
        if Requirement(text).url is None and not text.endswith((".tar.gz", ".zip")):
            return text
    except InvalidRequirement:
        pass
    raise UsageError(f"{written[:80]!r} is not a PyPI package: {_BUILD}")


def _file(written: str, suffix: str) -> str | None:
    """Return the absolute path if `written` is a local file with this suffix, otherwise None."""
    is_file = written.endswith(suffix) and Path(written).is_file()
    return str(Path(written).absolute()) if is_file else None


def _chosen(programs: Mapping[str, Path], package: Package, *, default: str) -> Path:
    if package.command is None and len(set(programs.values())) == 1:
        return next(iter(programs.values()))
    if (found := programs.get(package.command or default)) is not None:
        return found
    first = package.wanted[0]
    if not programs:
        raise UsageError(f"the package {first} provides no executable to run as an MCP server")
    how = f"npx -p {first} PROGRAM" if package.registry == "npm" else f"uvx --from {first} PROGRAM"
    raise UsageError(
        f"{first} provides the executables {', '.join(programs)[:200]}; choose one: {how}"
    )


def _json(path: Path) -> dict[str, Any]:
    try:
        found = json.loads(path.read_bytes())
    except OSError, ValueError:
        return {}
    return found if isinstance(found, dict) else {}
