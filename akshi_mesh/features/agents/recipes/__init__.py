"""Recipes for other people's coding agents: one TOML file each, named as in `agents add`.

A recipe pins a package of npm, sets the agent to the node's model, and switches off its telemetry,
its updates and its own questions: approvals stay at the gate. Its code first runs in the jail.
"""

import hashlib
import os
import platform
import shutil
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from string import Template
from typing import Final, Self

from akshi_mesh.errors import UsageError
from akshi_mesh.process import npm
from akshi_mesh.process.home import Home
from akshi_mesh.process.installer import data_folder, open_to_all

MODELS_URL: Final = "http://akshi.internal/v1"
MODEL_VARIABLE: Final = "OPENAI_MODEL"  # this and the next are as in akshi_settings.py
TEMPLATE_SUFFIX: Final = ".akshi-template"
_JAIL_PATH: Final = "/usr/local/bin:/usr/bin:/bin"
_FOLDER: Final = Path(__file__).parent


@dataclass(frozen=True, slots=True)
class CodingRecipe:
    """How one agent is installed and started.

    Attributes:
        packages: its package for each processor, as `uname -m` names it, or for "any".
        pinned: further packages with their versions, which it would take from a range.
        node: the oldest major version of Node.js that runs `program`; 0 for a binary.
        program: a file of the package.
        executables: patterns for programs in the package that it would make executable itself.
        tools: programs of the system that it needs, with the package that has each.
        home: templates of its settings. `$models_url` is replaced here, and the rest in the jail.
    """

    title: str
    version: str
    packages: Mapping[str, str]
    program: str
    pinned: Sequence[str] = ()
    node: int = 0
    arguments: Sequence[str] = ()
    executables: Sequence[str] = ()
    tools: Mapping[str, str] = field(default_factory=dict)
    environment: Mapping[str, str] = field(default_factory=dict)
    home: Mapping[str, str] = field(default_factory=dict)

    @classmethod
    def named(cls, name: str) -> Self:
        """Return the recipe with one of the `names`."""
        return cls(**tomllib.loads((_FOLDER / f"{name}.toml").read_text("utf-8")))

    @property
    def package(self) -> str:
        """Its package for this machine. Raises UsageError if there is none."""
        if found := self.packages.get(platform.machine(), self.packages.get("any")):
            return found
        raise UsageError(f"{self.title} runs only on {' and '.join(self.packages)}")

    def command(self, folder: Path) -> tuple[str, ...]:
        """Return what starts it from `folder`. Raises UsageError without a fitting Node.js."""
        program = str(folder / npm.MODULES / self.package / self.program)
        if not self.node:
            return (program, *self.arguments)
        node, major = npm.node_of(self.title)
        if major < self.node:
            raise UsageError(
                f"{self.title} needs Node.js {self.node} or later, and {node} is version {major};"
                " install a newer one, and put it first in PATH"
            )
        return (node, program, *self.arguments)

    def missing_packages(self) -> list[str]:
        """Return the packages of the system whose programs its jail would lack."""
        return [one for tool, one in self.tools.items() if not shutil.which(tool, path=_JAIL_PATH)]

    def install(self, folder: Path) -> None:
        """Install it into `folder`; the owner's own files in its `home` stay.

        Raises:
            UsageError, CommandFailed: there is no npm, or it has failed.
        """
        shutil.rmtree(folder / npm.MODULES, ignore_errors=True)
        (folder / "package-lock.json").unlink(missing_ok=True)
        npm.install([f"{self.package}@{self.version}", *self.pinned], folder, needed_by=self.title)
        for name, text in self.home.items():
            (file := folder / "home" / name).parent.mkdir(parents=True, exist_ok=True)
            file.unlink(missing_ok=True)  # an earlier release wrote the settings themselves
            template = Template(text).safe_substitute(models_url=MODELS_URL)
            file.with_name(file.name + TEMPLATE_SUFFIX).write_text(template, "utf-8")
        for pattern in self.executables:
            for program in (folder / npm.MODULES / self.package).glob(pattern):
                program.chmod(0o755)
        open_to_all(folder)


def names() -> list[str]:
    """Return the names of all recipes."""
    return sorted(path.stem for path in _FOLDER.glob("*.toml"))


def folder_of(home: Home, agent: str) -> Path:
    """Return where a recipe is installed for an agent: not in the home, which no agent may see."""
    whose = hashlib.sha256(os.fsencode(home.path.resolve())).hexdigest()[:8]
    return data_folder("akshi-agents") / f"{agent}-{whose}"
