"""Tell the user what to do when a Python agent cannot use a library.

No command changes an agent's tier automatically, so the advice is a command for the user to run.
"""

import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import click
from click.core import ParameterSource

from akshi_mesh.authoring.libraries import ImportFailed, imported_modules, requirements_of
from akshi_mesh.authoring.project import is_sdk_agent
from akshi_mesh.authoring.requirements import PYPROJECT
from akshi_mesh.authoring.runner import require_jail
from akshi_mesh.authoring.start_check import NO_MODULE
from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError
from sandbox.runtimes.python.project import is_project

COST: Final = "a jailed process without WebAssembly, where one kernel bug is enough to escape"
# Well-known modules that need tier 2, and their packages. Other package names are never guessed,
# because a stranger may own the name of a module.
_NATIVE: Final = {
    **{name: name for name in ("numpy", "scipy", "pandas", "polars", "pyarrow", "matplotlib")},
    **{name: name for name in ("pydantic", "lxml", "onnxruntime", "tokenizers", "openai")},
    "PIL": "pillow",
    "sklearn": "scikit-learn",
}
# How the agent's Python and pip word the failures that tier 2 avoids.
_TIER_1_LIMITS: Final = (
    *("is native code", " in an agent: ", "--tier 2"),
    *(f"No matching distribution found for {package}" for package in _NATIVE.values()),
    *(f"{NO_MODULE} '{module}'" for module in (*_NATIVE, *sys.stdlib_module_names)),
)


class LibraryAdvice:
    """Advice about the agent at `source` in `tier`. `configured` is its name, if it was added."""

    def __init__(self, session: Session, source: Path, tier: int, configured: str = "") -> None:
        self._session = session
        self._source = source
        self._tier = tier
        self._configured = configured

    @contextmanager
    def on_errors(self) -> Iterator[None]:
        """Add the advice to an `ImportFailed` from this block."""
        try:
            yield
        except ImportFailed as failure:
            why, hint = self._advice(str(failure), needs_tier_2=failure.needs_tier_2)
            if not why:
                raise
            raise UsageError(f"{why}\n{failure}", hint=hint) from failure

    def note(self, failure: str) -> None:
        """Print the advice for the failure of a task, if a library is its cause."""
        with suppress(UsageError):  # invalid requirements must not change the exit code
            why, hint = self._advice(failure)
            if why:
                output.note(why)
                output.hint(hint)

    def _advice(self, failure: str, *, needs_tier_2: bool = False) -> tuple[str, str]:
        """Return the cause of `failure` and a hint, or empty strings if it is not a library."""
        if found := self._package_advice(failure):
            return found
        imported = imported_modules(self._source)
        missing = next((name for name in imported if f"{NO_MODULE} '{name}'" in failure), "")
        sibling = self._source.parent / missing
        is_beside = sibling.with_suffix(".py").exists() or (sibling / "__init__.py").exists()
        if missing and is_beside and not is_project(sibling.parent):
            why = f"the agent gets only {self._source.name}, and not {missing} beside it"
            return why, f"if {sibling.parent} holds only this project, create {PYPROJECT} there"
        steps = []
        native = [_NATIVE[name] for name in imported if name in _NATIVE]
        needs_tier_2 |= any(sign in failure for sign in _TIER_1_LIMITS)
        root = self._source if self._source.is_dir() else self._source.parent
        if missing and self._tier == 1 and (root / "src" / missing).is_dir():
            needs_tier_2 = True  # only that tier imports from src/
            missing = ""
        if not (missing or needs_tier_2):
            return "", ""
        requirements = requirements_of(self._source, allows_foreign=True)
        listed = {library.name for library in requirements.wanted}
        unlisted = [name for name in native if name not in listed]
        if missing and missing not in {*_NATIVE, *listed}:
            unlisted.append(f"the package that provides {missing}")
        if missing and unlisted:
            steps.append(f"add {' and '.join(unlisted)} to {root / requirements.file}")
        if self._tier == 2 or not needs_tier_2:
            why = f"{missing} is not among the agent's libraries" if steps else ""
            return why, ", then: ".join([*steps, typed_command()])
        named = native or [name for name in imported if name in failure] or ["that module"]
        why = f"to use {' and '.join(named)}, the agent must run in tier 2"
        try:
            require_jail(self._session.last_config())
        except UsageError as refusal:
            return f"{why}, but {refusal}", refusal.hint
        command = typed_command(tier=2)
        if self._configured:
            command = move_command(self._configured, 2)
        elif click.get_current_context().command.name == "add" and not is_sdk_agent(self._source):
            steps.append("add `import akshi` to the agent, so that it is not run as a script")
        return f"{why}: {COST}", ", then: ".join([*steps, command])

    def _package_advice(self, failure: str) -> tuple[str, str] | None:
        """Return the advice for a file that cannot import the package that it is part of."""
        file = self._source.absolute()
        named = (folder for folder in file.parents if f"{NO_MODULE} '{folder.name}'" in failure)
        package = next(named, None)
        if package is None or not file.is_file():
            return None
        project = package.parent.parent if package.parent.name == "src" else package.parent
        if not (project / PYPROJECT).exists():
            return None  # the folder may only be named after a library
        module = ".".join(file.relative_to(package.parent).with_suffix("").parts)
        main = project / f"{file.stem}_agent.py"  # each agent of the project needs its own
        tier = " with --tier 2" if self._tier == 2 or project != package.parent else ""
        return (
            f"the agent gets only {file.name}, and not the package {package.name} around it",
            f"write `import akshi` and `from {module} import answer` in {main}, "
            f"and pass that file{tier}",
        )


def move_command(agent: str, tier: int) -> str:
    """Return the command that moves a configured agent to `tier`, with its grants and data."""
    if tier == 2:
        return f"akshi-node agents reload {agent} --approve --tier 2"
    return f"akshi-node agents reload {agent} --approve --tier 1"


def typed_command(**changes: object) -> str:
    """Return the current command with changed options. `output.hint` adds --home and -c."""
    context = click.get_current_context()
    words = context.command_path.split()
    for parameter in context.command.params:
        name = parameter.name or ""
        is_typed = context.get_parameter_source(name) is ParameterSource.COMMANDLINE
        if name in ("home", "config") or not (is_typed or name in changes):
            continue
        given = changes.get(name, context.params[name])
        for value in given if isinstance(given, list) else [given]:
            if isinstance(parameter, click.Argument):
                words.append(str(value))
            elif isinstance(value, bool):
                words.append((parameter.opts if value else parameter.secondary_opts)[-1])
            else:
                words += [parameter.opts[-1], str(value)]
    return shlex.join(words)
