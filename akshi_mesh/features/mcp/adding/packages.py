"""Install the package of a server from npm or PyPI, and run none of its code.

npm runs no scripts, and has no git, whose packages it would build. uv takes only wheels, and starts
the Python of the new environment only while that is empty. So a package first runs in the jail.
"""

import json
import os
import re
import stat
import sys
from collections.abc import Callable, Mapping, Sequence
from importlib.metadata import distributions
from pathlib import Path
from typing import Any, Final

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name

from akshi_mesh.errors import BadNews, UsageError
from akshi_mesh.features.mcp.adding.recipe import Package
from akshi_mesh.features.mcp.local import MODULES, find_program
from akshi_mesh.process.installer import run_installer

SHOWN_LINES_MAX: Final = 8
_NPM_NAME: Final = re.compile(r"(@\w[\w.-]*/)?\w[\w.-]*(@[\w.+^~<>=*| -]+)?", re.ASCII)
_NOTHING: Final = "/bin/false"
# In the environment, so that they also hold for an npm that npm starts.
_NPM_SETTINGS: Final = {
    "ignore_scripts": "true",
    "script_shell": _NOTHING,
    "git": _NOTHING,
    "allow_git": "none",
    "bin_links": "false",
    "global": "false",
    "save": "true",
    "package_lock": "true",
    "audit": "false",
    "fund": "false",
    "update_notifier": "false",
    "loglevel": "error",
}
_BUILD: Final = "its build would run outside of the jail; build it yourself, and add the program"


def install(package: Package, folder: Path, note: Callable[[str], None]) -> tuple[str, ...]:
    """Install `package` into the empty `folder`, and return the words that start its program.

    Raises:
        UsageError: the package is not one of the registry, or has no such program.
        BadNews: npm or uv has failed.
    """
    is_npm = package.registry == "npm"
    words = _from_npm(package, folder, note) if is_npm else _from_pypi(package, folder)
    for path in (folder, *folder.rglob("*")):  # under root, the server runs as another user
        mode = path.lstat().st_mode
        if not stat.S_ISLNK(mode):
            path.chmod(0o755 if mode & stat.S_IXUSR else 0o644)
    return words


def _from_npm(package: Package, folder: Path, note: Callable[[str], None]) -> tuple[str, ...]:
    wanted = [_file(one, ".tgz") or one for one in package.wanted]
    for one in package.wanted:
        if not (_file(one, ".tgz") or _NPM_NAME.fullmatch(one)):
            raise UsageError(f"{one[:80]!r} is not a package of npm's registry: {_BUILD}")
    npm, node = (find_program(name, os.environ) for name in ("npm", "node"))
    if npm is None or node is None:
        raise UsageError("this server needs Node.js with npm; install them, and try again")
    (folder / "package.json").write_text('{"private": true}\n')
    settings = {f"npm_config_{key}": value for key, value in _NPM_SETTINGS.items()}
    _run([npm, "install", "--prefix", str(folder), "--", *wanted], folder, settings)
    locked = _json(folder / "package-lock.json").get("packages", {})
    if unbuilt := [key for key, one in locked.items() if one.get("hasInstallScript")]:
        whose = ", ".join(key.rpartition(f"{MODULES}/")[2] for key in unbuilt)
        note(f"the install scripts of {whose} were not run")
    programs: dict[str, Path] = {}
    names = list(_json(folder / "package.json").get("dependencies", {}))
    for name in names:
        place = folder / MODULES / name
        bins = _json(place / "package.json").get("bin") or {}
        bins = bins if isinstance(bins, dict) else {name.rpartition("/")[2]: bins}
        programs |= {key: (place / str(file)).resolve() for key, file in bins.items()}
    script = _chosen(programs, package, default=names[0].rpartition("/")[2] if names else "")
    if not (script.is_relative_to(folder.resolve()) and script.is_file()):
        raise UsageError(f"{package.wanted[0]} does not contain its program")
    with script.open("rb") as file:
        first = file.readline(256)
    if first.startswith((b"\x7fELF", b"#!")) and b"node" not in first:
        script.chmod(0o755)
        return (str(script),)
    # `node` may be the script of a version manager, which would find nothing in the jail.
    return (_run([node, "-p", "process.execPath"], folder.parent, {}).strip(), str(script))


def _from_pypi(package: Package, folder: Path) -> tuple[str, ...]:
    from uv import find_uv_bin

    wanted = [_file(one, ".whl") or _requirement(one) for one in package.wanted]
    uv, python = find_uv_bin(), package.python or sys.executable
    index = os.environ.get("PIP_INDEX_URL")
    settings = {"UV_COMPILE_BYTECODE": "0", "UV_LINK_MODE": "copy", "UV_VENV_SEED": "0"}
    if index and not {"UV_DEFAULT_INDEX", "UV_INDEX_URL"} & os.environ.keys():
        settings["UV_DEFAULT_INDEX"] = index
    _run([uv, "venv", "-q", "--no-project", "--python", python, str(folder)], folder, settings)
    only_wheels = ("--no-build", "--python", str(folder))
    _run([uv, "pip", "install", "-q", *only_wheels, "--", *wanted], folder, settings)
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


def _run(words: Sequence[str], folder: Path, settings: Mapping[str, str]) -> str:
    """Run an installer, and return its output. Raises BadNews with its last words."""
    name = Path(words[0]).name
    done = run_installer(name, words, folder=folder, settings=settings)
    if done.returncode:
        said = [line for line in done.stderr.splitlines() if line.strip()][:SHOWN_LINES_MAX]
        raise BadNews("\n".join((f"{name} could not install the package", *said)))
    return done.stdout
