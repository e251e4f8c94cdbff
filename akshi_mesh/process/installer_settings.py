"""Read the package index URLs from the owner's installer settings, without network access.

Installers run in an empty directory, so that project-level settings do not apply. URLs are returned
as configured. The result is empty if the installer is missing.
"""

import os
import re
import shutil
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

import tomli

from akshi_mesh.errors import CommandFailed
from akshi_mesh.process.installer import run_installer

CRATES_IO: Final = "https://index.crates.io/"
MAVEN_CENTRAL: Final = "https://repo.maven.apache.org/maven2/"
# Default install locations, which a non-interactive shell often does not have on its PATH.
SYSTEM_INSTALLS: Final = ("/usr/local/go/bin", "/opt/maven/bin")
_HOME_INSTALLS: Final = (
    ".sdkman/candidates/maven/current/bin",
    ".sdkman/candidates/java/current/bin",
)
_TIMEOUT_S: Final = 60.0  # long enough for an installer on a busy machine
_REPLACEMENTS_MAX: Final = 8  # maximum length of a cargo `replace-with` chain
_GO_VARIABLES: Final = ("GOPROXY", "GOSUMDB", "GONOSUMDB")
_DEFAULT: Final = re.compile(r"--index-url <url>.{1,300}?\(default ?([^) ]{1,2000})\)")
_EXTRA: Final = re.compile(r"(?m)^(:env:|install|global)\.extra-index-url='(.{0,8000})'$")
_EMITTED: Final = re.compile(r"(?m)^--(?:extra-)?index-url (\S{1,2000})$")


class UnusableSettings(Exception):
    """A package manager is not configured with any package index that an agent can use."""


def find_installer(name: str) -> str | None:
    """Return the path of the program `name`, from PATH or a toolchain's default location."""
    directories = [*os.get_exec_path(), str(cargo_home() / "bin"), *SYSTEM_INSTALLS]
    directories += [str(Path.home() / directory) for directory in _HOME_INSTALLS]
    if name == "javac" and (java_home := os.environ.get("JAVA_HOME")):
        directories.insert(0, f"{java_home}/bin")  # Maven also prefers it to PATH
    return shutil.which(name, path=os.pathsep.join(directories))


def cargo_home() -> Path:
    return Path(os.environ.get("CARGO_HOME") or Path.home() / ".cargo")


def go_root(folder: Path) -> Path | None:
    """Return the directory in which Go is installed, even if `go` is a version manager's shim."""
    root = Path(_output(folder, "go", "env", "GOROOT").strip())
    return root.resolve() if root.is_absolute() else None


def of_pip(folder: Path) -> list[str]:
    for pip in (("pip",), ("pip3",), (sys.executable, "-m", "pip")):
        # pip's help shows the effective index URL, even if it is the built-in default.
        help_text = " ".join(_output(folder, *pip, "install", "--help").split())
        if first := _DEFAULT.search(help_text):
            extra = dict(_EXTRA.findall(_output(folder, *pip, "config", "list")))
            more = extra.get(":env:") or extra.get("install") or extra.get("global", "")
            return [first[1], *more.replace("\\n", " ").split()]
    return []


def of_uv(folder: Path) -> list[str]:
    argv = ("pip", "compile", "--offline", "--no-header", "--emit-index-url", "-")
    return _EMITTED.findall(_output(folder, "uv", *argv))


def of_npm(folder: Path) -> list[str]:
    return _output(folder, "npm", "config", "get", "registry").split()[:1]


def go_variables(folder: Path) -> dict[str, str]:
    """Return the owner's Go settings for downloading and verifying modules."""
    values = _output(folder, "go", "env", *_GO_VARIABLES).split("\n")
    return {name: value for name, value in zip(_GO_VARIABLES, values, strict=False) if value}


def of_cargo() -> list[str]:
    """Return a list with the package index URL that the user's Cargo uses for crates.io.

    The list is empty if Cargo is not installed. Raises UnusableSettings if its configuration is
    unreadable, or the index is not a sparse (HTTP) index.
    """
    if not find_installer("cargo"):
        return []
    home = cargo_home()
    path = home / ("config" if (home / "config").is_file() else "config.toml")
    try:
        config = tomli.loads(path.read_text("utf-8-sig"))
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
    except FileNotFoundError:
        return [CRATES_IO]
    except (OSError, ValueError, AttributeError, TypeError) as failure:
        raise UnusableSettings(f"could not read {path} ({type(failure).__name__})") from failure
    if not index.startswith("sparse+"):
        raise UnusableSettings(
            f"the Cargo source {name} in {path} is not a sparse index (a sparse+ URL)"
        )
    return [index.removeprefix("sparse+")]


def of_maven() -> list[str]:
    """Return a list with the URL of Maven Central, or of the user's configured mirror.

    The list is empty if Maven is not installed. Raises UnusableSettings if its settings are
    unreadable.
    """
    if not (program := find_installer("mvn")):
        return []
    installed = Path(program).resolve().parent.parent
    mirrors: list[tuple[set[str], str]] = []
    for path in (Path.home() / ".m2/settings.xml", installed / "conf/settings.xml"):
        try:
            mirrors += _mirrors(path)
        except FileNotFoundError:
            continue
        except (OSError, ValueError, ElementTree.ParseError) as failure:
            raise UnusableSettings(f"could not read {path} ({type(failure).__name__})") from failure
    exact = [url for names, url in mirrors if names == {"central"}]
    others = [
        url
        for names, url in mirrors
        if names & {"central", "*", "external:*"} and "!central" not in names
    ]
    return [*exact, *others, MAVEN_CENTRAL][:1]


def _mirrors(path: Path) -> list[tuple[set[str], str]]:
    """Return (mirrored repositories, URL) for each mirror in a Maven settings file."""
    settings = ElementTree.parse(path)  # noqa: S314 - the owner's own file
    return [
        (
            {name.strip() for name in mirror.findtext("{*}mirrorOf", "").split(",")},
            mirror.findtext("{*}url", "").strip(),
        )
        for mirror in settings.iterfind("{*}mirrors/{*}mirror")
    ]


def _output(folder: Path, program: str, *argv: str) -> str:
    """Return an installer's stdout, or an empty string if it is missing or fails."""
    if path := find_installer(program):
        with suppress(CommandFailed):
            wide = {"COLUMNS": "4000"}  # stop pip from wrapping long URLs
            done = run_installer(
                program, (path, *argv), folder=folder, settings=wide, timeout_s=_TIMEOUT_S
            )
            return "" if done.returncode else done.stdout
    return ""
