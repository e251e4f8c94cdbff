"""The layout of workspaces in the node's home.

    workspaces/AGENT/ID/facts.json    metadata, hidden from the agent
                        project/      the clone
                        home/
    workspaces/.trash/                incomplete and removed workspaces, awaiting deletion

A workspace is created and removed by an atomic rename. It is not recorded in node.db or included in
backups. The node never opens a file in `project/` or `home/`, because the agent may have replaced
it with a symlink or a FIFO.
"""

import json
import secrets
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Final

from identity.files import replace_file
from sandbox.errors import FaultCode, PortRefused
from sandbox.formats.hints import run_on
from sandbox.rules.labels import Label

ID_BYTES: Final = 10  # the id is this many bytes of the conversation's key
_FACTS: Final = "facts.json"
_TRASH: Final = ".trash"  # agent names cannot start with a dot


@dataclass(frozen=True, slots=True)
class WorkspaceFacts:
    """A workspace's metadata, stored in facts.json.

    Attributes:
        repository: the path that was cloned.
        peer: the DID of the node that started the conversation.
        caller: the agent or API client on that node, or an empty string.
        is_named: whether the conversation has a name or more than one task.
        label: the untrusted and the private sources that its tasks have read; None if unknown.
    """

    repository: str = ""
    peer: str = ""
    caller: str = ""
    conversation: str = ""
    is_named: bool = True
    used_ms: int = 0
    label: list[list[str]] | None = None


class Workspace:
    """One conversation's directory. Implements the sandbox's `OpenWorkspace`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        try:
            self.facts = WorkspaceFacts(**json.loads((directory / _FACTS).read_bytes()))
        except OSError, ValueError, TypeError:  # the workspace is unusable, but must still expire
            self.facts = WorkspaceFacts()
            with suppress(OSError):
                self.facts = WorkspaceFacts(used_ms=directory.stat().st_mtime_ns // 1_000_000)

    @property
    def agent(self) -> str:
        return self.directory.parent.name

    @property
    def label(self) -> Label | None:
        sources = self.facts.label
        return None if sources is None else Label(*map(frozenset, sources))

    def keep_label(self, label: Label | None) -> None:
        sources = None if label is None else [sorted(label.outside), sorted(label.private)]
        self.write(replace(self.facts, label=sources))

    def write(self, facts: WorkspaceFacts) -> None:
        """Atomically replace the workspace's metadata. Raises PortRefused."""
        try:
            replace_file(self.directory / _FACTS, json.dumps(asdict(facts)).encode())
        except OSError as failure:
            raise not_stored(failure) from failure
        self.facts = facts


class WorkspaceStore:
    """The workspaces below `root`. Methods that write raise OSError."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def directory_of(self, agent: str, key: bytes) -> Path:
        """Return the directory for the conversation with this key."""
        return self._root / agent / key[:ID_BYTES].hex()

    def directories_of(self, key: bytes) -> list[Path]:
        """Return the workspace directories of the conversation `key`, normally at most one."""
        return list(self._root.glob(f"[!.]*/{key[:ID_BYTES].hex()}"))

    def directories(self, agent: str | None = None) -> list[Path]:
        """Return all workspace directories, or one agent's."""
        found = self._root.glob("[!.]*/" + "[0-9a-f]" * 2 * ID_BYTES)
        return sorted(directory for directory in found if agent in (None, directory.parent.name))

    def new_directory(self) -> Path:
        """Return an unused path in the trash directory."""
        self._root.mkdir(mode=0o700, exist_ok=True)
        (self._root / _TRASH).mkdir(exist_ok=True)
        return self._root / _TRASH / secrets.token_hex(8)

    def trash(self) -> list[Path]:
        return sorted((self._root / _TRASH).glob("*"))


def not_stored(failure: OSError) -> PortRefused:
    """Return the error for a task whose workspace could not be written."""
    why = f"could not write the task's workspace: {(failure.strerror or 'unknown').lower()}"
    return PortRefused(
        FaultCode.UNAVAILABLE, f"{why}; {run_on('its node')} akshi-node workspace list"
    )
