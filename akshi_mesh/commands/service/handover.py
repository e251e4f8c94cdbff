"""Decide whether the systemd service can replace a running node without changing its behavior."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from akshi_mesh.cli.session import Session
from akshi_mesh.features.spend import operations as spend
from akshi_mesh.process.passphrase import FILE_VARIABLE
from identity.files import is_key_sealed

if TYPE_CHECKING:
    from akshi_mesh.config.model import Config
    from akshi_mesh.process.home import Home


_DETACH: Final = frozenset({"--detach", "-d"})
# The options of `run` that the service would lose, unless `--keep` saved them in runtime.toml.
_CHANGES_BEHAVIOR: Final = frozenset({"--hold", "--listen", "--peer"})
_SAVED_BY_KEEP: Final = frozenset({"--listen", "--peer"})


def is_detached(home: Home) -> bool:
    """Return whether the node runs in the background, where no terminal or supervisor owns it."""
    return bool(_options(home) & _DETACH)


def obstacle(session: Session, config: Config, missing_variables: Sequence[str]) -> str | None:
    """Return why a service with `config` cannot replace the detached node, or None if it can.

    `missing_variables` are the environment variables that `config` needs and the service lacks.
    """
    options = _options(session.home)
    unsaved = options & _CHANGES_BEHAVIOR
    if "--keep" in options:
        unsaved -= _SAVED_BY_KEEP
    if unsaved:
        return f"the node was started with {min(unsaved)}, which the service would not have"
    last = session.home.last_config()
    if last is not None and last.resolve() != Path(config.source or "").resolve():
        return f"the node was started with another configuration file, {last}"
    if missing_variables:
        return f"the service would not inherit {', '.join(missing_variables)}"
    if is_key_sealed(session.home.path) and not os.getenv(FILE_VARIABLE):
        return f"the node's key has a passphrase, so the service needs {FILE_VARIABLE}"
    if session.call(spend.show).forced:
        return f"the service would not inherit {spend.SWITCH_VARIABLE}"
    return None


def _options(home: Home) -> set[str]:
    """Return the arguments of the running node, without the values after `=`.

    The set is empty if the node is not running on this machine, or /proc is unreadable.
    """
    holder = home.lock_holder()
    if holder is None or not holder.is_running:
        return set()
    try:
        words = Path(f"/proc/{holder.pid}/cmdline").read_bytes().split(b"\0")
    except OSError:
        return set()
    return {os.fsdecode(word).partition("=")[0] for word in words}
