"""The choice of a Mac's owner: to run agents although WebAssembly is their only barrier.

It is `minimum = "wasm"` under [sandbox]. The command `wasm-only` writes it. A new node gets it if
the owner's default home has it, or if a person at the terminal agrees.
"""

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.process.config_change import changing
from akshi_mesh.process.home import Home

_MACOS: Final[bool] = sys.platform == "darwin"
_MISSING: Final = (
    "on macOS, WebAssembly is the only barrier, and no kernel jail stands behind it:"
    " an agent or a document that breaks out has all your rights; this is experimental"
)
_QUESTION: Final = "Run Python and WebAssembly agents all the same?"


def confirm_choice(*, yes: bool) -> None:
    """Say what is missing, and raise unless the owner agrees."""
    if not _MACOS:
        raise UsageError("wasm-only is for macOS; Linux has a jail", hint="akshi-node doctor")
    if not (yes or sys.stdin.isatty()):
        raise UsageError(f"{_MISSING}; to accept that, add --yes")
    output.note(_MISSING)
    if not yes:
        click.confirm(_QUESTION, abort=True, err=True)


def write_choice(path: Path) -> None:
    """Write the choice into a runtime.toml. Raises UsageError."""
    with changing(path) as edit:
        edit.set(("sandbox", "minimum"), "wasm")


def offer_choice(new: Home) -> None:
    """On macOS, give a new node the owner's choice, or ask for it."""
    if not _MACOS:
        return
    if (default := _default_home_with_choice()) is not None:
        output.note(f"agents run with WebAssembly as their only barrier, as in {default.path}")
        write_choice(new.config_path)
    elif _is_watched():
        output.note(_MISSING)
        if click.confirm(_QUESTION, err=True):
            write_choice(new.config_path)
    else:
        output.note("on macOS, no agent starts until you allow it")
        output.hint("akshi-node wasm-only")


def trial_minimum(session: Session) -> Literal["jail", "process", "wasm"]:
    """Return the isolation with which a command may try an agent."""
    return session.last_config().sandbox.for_workers if _MACOS else "jail"


def _is_watched() -> bool:
    return sys.stdin.isatty() and sys.stderr.isatty()


def _default_home_with_choice() -> Home | None:
    from akshi_mesh.config.load import load_config

    with suppress(OperatorError):  # then the owner is asked
        home = Home.find(None, os.environ)
        if home.exists:
            home.check()
        if load_config(home.last_config(), home=home.path).sandbox.minimum == "wasm":
            return home
    return None
