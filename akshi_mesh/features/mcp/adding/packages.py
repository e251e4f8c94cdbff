"""Install the package of a server from npm or PyPI, and run none of its code.

npm runs no scripts. uv takes only wheels, and starts the Python of the new environment only while
that is empty. So a package first runs in the jail.
"""

import json
import os
import re
import sys
from collections.abc import Callable, Mapping
from importlib.metadata import distributions
from pathlib import Path
from typing import Any, Final

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name

from akshi_mesh.errors import UsageError
from akshi_mesh.features.mcp.adding.recipe import Package
from akshi_mesh.process import npm
from akshi_mesh.process.installer import open_to_all, output_of
from akshi_mesh.process.npm import MODULES

_NPM_NAME: Final = re.compile(r"(@\w[\w.-]*/)?\w[\w.-]*(@[\w.+^~<>=*| -]+)?", re.ASCII)
_BUILD: Final = "its build would run outside of the jail; build it yourself, and add the program"


def install(package: Package, folder: Path, note: Callable[[str], None]) -> tuple[str, ...]:
    """Install `package` into the empty `folder`, and return the words that start its program.

    Raises:
        UsageError: the package is not one of the registry, or has no such program.
        CommandFailed: npm or uv has failed.
    """
    is_npm = package.registry == "npm"
    argv = _from_npm(package, folder, note) if is_npm else _from_pypi(package, folder)
    open_to_all(folder)
    return argv


def _from_npm(package: Package, folder: Path, note: Callable[[str], None]) -> tuple[str, ...]:
    wanted = [_file(one, ".tgz") or one for one in package.wanted]
    for one in package.wanted:
        if not (_file(one, ".tgz") or _NPM_NAME.fullmatch(one)):
            raise UsageError(f"{one[:80]!r} is not a package of npm's registry: {_BUILD}")
    npm.install(wanted, folder, needed_by="this server")
    locked = _json(folder / "package-lock.json").get("packages", {})
    if unbuilt := [key for key, one in locked.items() if one.get("hasInstallScript")]:
        whose = ", ".join(key.rpartition(f"{MODULES}/")[2] for key in unbuilt)
        note(f"the install scripts of {whose} were not run")
    programs: dict[str, Path] = {}
    names = list(_json(folder / "package.json").get("dependencies", {}))
    for name in names:
        path = folder / MODULES / name
        bins = _json(path / "package.json").get("bin") or {}
        bins = bins if isinstance(bins, dict) else {name.rpartition("/")[2]: bins}
        programs |= {key: (path / str(file)).resolve() for key, file in bins.items()}
    script = _chosen(programs, package, default=names[0].rpartition("/")[2] if names else "")
    if not (script.is_relative_to(folder.resolve()) and script.is_file()):
        raise UsageError(f"{package.wanted[0]} does not contain its program")
    with script.open("rb") as file:
        first = file.readline(256)
    if first.startswith((b"\x7fELF", b"#!")) and b"node" not in first:
        script.chmod(0o755)
        return (str(script),)
    return (npm.node_of("this server")[0], str(script))


def _from_pypi(package: Package, folder: Path) -> tuple[str, ...]:
    from uv import find_uv_bin

    wanted = [_file(one, ".whl") or _requirement(one) for one in package.wanted]
    uv = find_uv_bin()
    python = package.python or sys.executable
    index = os.environ.get("PIP_INDEX_URL")
    settings = {"UV_COMPILE_BYTECODE": "0", "UV_LINK_MODE": "copy", "UV_VENV_SEED": "0"}
    if index and not {"UV_DEFAULT_INDEX", "UV_INDEX_URL"} & os.environ.keys():
        settings["UV_DEFAULT_INDEX"] = index
    output_of([uv, "venv", "-q", "--no-project", "--python", python, str(folder)], folder, settings)
    only_wheels = ("--no-build", "--python", str(folder))
    output_of([uv, "pip", "install", "-q", *only_wheels, "--", *wanted], folder, settings)
    first = wanted[0]
    name = Path(first).name.partition("-")[0] if first.startswith("/") else Requirement(first).name
    programs = {
        point.name: folder / "bin" / point.name
        for found in distributions(path=list(map(str, folder.glob("lib/*/site-packages"))))
        if package.command or canonicalize_name(found.name) == canonicalize_name(name)
        for point in found.entry_points.select(group="console_scripts")
    }
    if (binary := folder / "bin" / Path(package.command or name).name).is_file():
        programs[binary.name] = binary
    program = _chosen(programs, package, default=name)
    with program.open("rb") as file:
        # A long path or a blank makes its first line a shell, which hides the Python from the jail.
        is_python = file.read(2) == b"#!" and b"python" in file.read(4_096)
    return (str(folder / "bin/python"), str(program)) if is_python else (str(program),)


def _requirement(written: str) -> str:
    """Return a requirement, also for uvx's `name@1.2` and `name@latest`. Raises UsageError."""
    text = re.sub(r"@(?=\d)", "==", written.removesuffix("@latest"))
    try:
        if Requirement(text).url is None and not text.endswith((".tar.gz", ".zip")):
            return text
    except InvalidRequirement:
        pass
    raise UsageError(f"{written[:80]!r} is not a package of PyPI: {_BUILD}")


def _file(written: str, suffix: str) -> str | None:
    """Return the path of a package that is a built file."""
    is_file = written.endswith(suffix) and Path(written).is_file()
    return str(Path(written).absolute()) if is_file else None


def _chosen(programs: Mapping[str, Path], package: Package, *, default: str) -> Path:
    if package.command is None and len(set(programs.values())) == 1:
        return next(iter(programs.values()))
    if (found := programs.get(package.command or default)) is not None:
        return found
    first = package.wanted[0]
    if not programs:
        raise UsageError(f"{first} has no program")
    how = f"npx -p {first} PROGRAM" if package.registry == "npm" else f"uvx --from {first} PROGRAM"
    raise UsageError(f"{first} has the programs {', '.join(programs)[:200]}; name one: {how}")


def _json(path: Path) -> dict[str, Any]:
    try:
        found = json.loads(path.read_bytes())
    except (OSError, ValueError):
        return {}
    return found if isinstance(found, dict) else {}
