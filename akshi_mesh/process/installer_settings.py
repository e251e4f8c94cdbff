"""Read which package indexes the owner's installers use. Nothing here asks an index.

Each function gets an empty folder, since a project's own settings are not the owner's. It returns
URLs as the installer has them, and none if there is no such installer.
"""

import os
import re
import shutil
import sys
import tomllib
from contextlib import suppress
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

from akshi_mesh.errors import CommandFailed
from akshi_mesh.process.installer import run_installer

CRATES_IO: Final = "https://index.crates.io/"
MAVEN_CENTRAL: Final = "https://repo.maven.apache.org/maven2/"
_ASK_S: Final = 60.0  # for an installer on a busy machine
_REPLACEMENTS_MAX: Final = 8  # of one source of cargo by another
_GO_VARIABLES: Final = ("GOPROXY", "GOSUMDB", "GONOSUMDB")
_DEFAULT: Final = re.compile(r"--index-url <url>.{1,300}?\(default ?([^) ]{1,2000})\)")
_EXTRA: Final = re.compile(r"(?m)^(:env:|install|global)\.extra-index-url='(.{0,8000})'$")
_EMITTED: Final = re.compile(r"(?m)^--(?:extra-)?index-url (\S{1,2000})$")


class UnusableSettings(Exception):
    """An installer's settings name no index that an agent can use; the message says why."""


def of_pip(folder: Path) -> list[str]:
    for pip in (("pip",), ("pip3",), (sys.executable, "-m", "pip")):
        # Its help names the index in force, also if that is the built-in one.
        said = " ".join(_said(folder, *pip, "install", "--help").split())
        if first := _DEFAULT.search(said):
            extra = dict(_EXTRA.findall(_said(folder, *pip, "config", "list")))
            more = extra.get(":env:") or extra.get("install") or extra.get("global", "")
            return [first[1], *more.replace("\\n", " ").split()]
    return []


def of_uv(folder: Path) -> list[str]:
    argv = ("pip", "compile", "--offline", "--no-header", "--emit-index-url", "-")
    return _EMITTED.findall(_said(folder, "uv", *argv))


def of_npm(folder: Path) -> list[str]:
    return _said(folder, "npm", "config", "get", "registry").split()[:1]


def go_variables(folder: Path) -> dict[str, str]:
    """Return the variables with which the owner's Go finds and checks modules."""
    said = _said(folder, "go", "env", *_GO_VARIABLES).split("\n")
    return {name: value for name, value in zip(_GO_VARIABLES, said, strict=False) if value}


def of_cargo() -> list[str]:
    """Return the index of crates.io, or of its replacement. Raises UnusableSettings."""
    if not shutil.which("cargo"):
        return []
    home = Path(os.environ.get("CARGO_HOME") or Path.home() / ".cargo")
    path = home / ("config" if (home / "config").is_file() else "config.toml")
    try:
        config = tomllib.loads(path.read_text("utf-8-sig")) if path.is_file() else {}
        sources = config.get("source", {})
        name = "crates-io"
        for _ in range(_REPLACEMENTS_MAX):
            name = sources.get(name, {}).get("replace-with", name)
        if name == "crates-io":
            return [CRATES_IO]
        index = str(
            sources.get(name, {}).get("registry")
            or os.environ.get(f"CARGO_REGISTRIES_{name.upper().replace('-', '_')}_INDEX")
            or config.get("registries", {}).get(name, {}).get("index")
        )
    except (OSError, ValueError, AttributeError, TypeError) as failure:
        raise UnusableSettings(f"{path} cannot be read ({type(failure).__name__})") from failure
    if not index.startswith("sparse+"):
        raise UnusableSettings(f"its source {name} in {path} is no sparse index")
    return [index.removeprefix("sparse+")]


def of_maven() -> list[str]:
    """Return Maven Central, or its mirror. Raises UnusableSettings."""
    if not (program := shutil.which("mvn")):
        return []
    installed = Path(program).resolve().parent.parent
    mirrors: list[tuple[set[str], str]] = []
    for path in (Path.home() / ".m2/settings.xml", installed / "conf/settings.xml"):
        try:
            mirrors += _mirrors(path) if path.is_file() else []
        except (OSError, ValueError, ElementTree.ParseError) as failure:
            raise UnusableSettings(f"{path} cannot be read ({type(failure).__name__})") from failure
    exact = [url for names, url in mirrors if names == {"central"}]
    others = [
        url
        for names, url in mirrors
        if names & {"central", "*", "external:*"} and "!central" not in names
    ]
    return [*exact, *others, MAVEN_CENTRAL][:1]


def _mirrors(path: Path) -> list[tuple[set[str], str]]:
    """Return for each mirror in settings of Maven the repositories that it serves, and its URL."""
    settings = ElementTree.parse(path)  # noqa: S314 - the owner's own file
    return [
        (
            {name.strip() for name in mirror.findtext("{*}mirrorOf", "").split(",")},
            mirror.findtext("{*}url", "").strip(),
        )
        for mirror in settings.iterfind("{*}mirrors/{*}mirror")
    ]


def _said(folder: Path, program: str, *argv: str) -> str:
    """Return the output of an installer; nothing if there is none, or it fails."""
    if path := shutil.which(program):
        with suppress(CommandFailed):
            wide = {"COLUMNS": "4000"}  # pip would break a long URL
            done = run_installer(
                program, (path, *argv), folder=folder, settings=wide, timeout_s=_ASK_S
            )
            return "" if done.returncode else done.stdout
    return ""
