"""Get the owner's consent to run agents on macOS, where WebAssembly is the only isolation.

The consent is stored as `minimum = "wasm"` under [sandbox] by the `wasm-only` command. A new node
inherits it from the default home, or prompts for it in a terminal.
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
    "on macOS, WebAssembly is the only barrier, with no kernel jail behind it: an agent or "
    "document that escapes has all your privileges; this is experimental"
)
_QUESTION: Final = "Run Python and WebAssembly agents anyway?"


def confirm_choice(*, yes: bool) -> None:
    """Warn that agents have only WebAssembly isolation on macOS, and ask the user to confirm.

    `yes` skips the prompt. Raises if the user does not confirm, or if this is not macOS.
    """
    if not _MACOS:
        raise UsageError(
            "wasm-only is for macOS; on Linux, the kernel already isolates agents",
            hint="akshi-node doctor",
        )
    if not (yes or sys.stdin.isatty()):
        raise UsageError(f"{_MISSING}; to accept that, add --yes")
    output.note(_MISSING)
    if not yes:
        click.confirm(_QUESTION, abort=True, err=True)


def write_choice(path: Path) -> None:
    """Set `minimum = "wasm"` in the runtime.toml at `path`. Raises UsageError."""
    with changing(path) as edit:
        edit.set(("sandbox", "minimum"), "wasm")


def offer_choice(new: Home) -> None:
    """On macOS, ask whether the new node may run agents with only WebAssembly isolation.

    If the user's default node already allows that, its setting is copied without asking.
    """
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
    """Return the minimum isolation level for an agent's test run."""
    return session.last_config().sandbox.for_workers if _MACOS else "jail"


def _is_watched() -> bool:
    return sys.stdin.isatty() and sys.stderr.isatty()


def _default_home_with_choice() -> Home | None:
    from akshi_mesh.config.load import load_config

    with suppress(OperatorError):  # Fall back to prompting the owner.
        home = Home.find(None, os.environ)
        if home.exists:
            home.check()
        if load_config(home.last_config(), home=home.path).sandbox.minimum == "wasm":
            return home
    return None
