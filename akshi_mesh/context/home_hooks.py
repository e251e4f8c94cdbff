"""Calls into features that work on a home's files, whether or not its node is running."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cache
from typing import TYPE_CHECKING, NamedTuple, Protocol

from akshi_mesh.feature import each
from sync.hook import Hook

if TYPE_CHECKING:
    from pathlib import Path

    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.config.model import Config
    from akshi_mesh.context.hooks import Encoder
    from akshi_mesh.context.stopped_node import StoppedNode
    from akshi_mesh.context.trusted_nodes import TrustedNodes
    from akshi_mesh.process.disk_reserve import DiskReserve
    from akshi_mesh.process.home import Home
    from sandbox.agent_spec import AgentSpec
    from sandbox.ports import SecretsPort
    from sandbox.rules.endpoint import Url
    from sandbox.rules.secrets import SecretBinding
    from sync.storage.database import Database


class StoredGroup(NamedTuple):
    """The device group that a home has stored."""

    id: bytes | None  # the public key of its recovery code, or None if the node is not a member
    members: Sequence[bytes]  # including this node
    full_devices: Sequence[bytes]
    removed: frozenset[bytes]  # the keys that can never be members again
    names: Mapping[bytes, str]  # of current and former members

    def name_of(self, key: bytes) -> str:
        from identity.keys import Did

        return self.names.get(key) or str(Did(key))


class CopiedNote(NamedTuple):
    """The file `source` of a copy, which belongs at `below` in the notes folder `root`.

    Nothing is written into the node's `home`, or into the workspaces of its `agents`.
    """

    source: Path
    root: str
    below: str
    home: str
    agents: Sequence[AgentSpec]


class AgentProblem(Protocol):
    """Why an agent would fail to start, and how to fix it."""

    @property
    def why(self) -> str: ...
    @property
    def hint(self) -> str: ...


class HomeHooks:
    """Hooks that operate on a node's files, whether or not the node is running."""

    def __init__(self) -> None:
        # Opens the trust store of a stopped node.
        self.trusted_nodes: Hook[[StoppedNode], TrustedNodes] = Hook()
        # Reads the device group from its file. Raises IdentityError.
        self.stored_group: Hook[[Home], StoredGroup] = Hook()
        # Revokes a key's grants on a stopped node. Returns whether it had any.
        self.withdraw_grants: Hook[[StoppedNode, bytes], bool] = Hook()
        # The secrets and proxy settings of a stopped node, for commands that make requests.
        self.secrets: Hook[[StoppedNode], SecretsPort] = Hook()
        self.use_proxy: Hook[[Config, SecretsPort], None] = Hook()
        # The values in the vault that a user of secrets needs to POST to a URL, including those of
        # the proxy. Raises PortRefused if a secret is missing, locked or revoked.
        self.stored_secrets_for: Hook[[StoppedNode, str, Url], Mapping[SecretBinding, str]] = Hook()
        # Returns a notice if the environment names a proxy that the node does not use.
        self.unused_proxy: Hook[[Config], str | None] = Hook()
        # The agents whose code is not approved in the database at this path.
        self.agent_problems: Hook[[Path, Sequence[AgentSpec]], Mapping[str, AgentProblem]] = Hook()
        # Writes portable versions of `security/` files for a backup, and returns their names. The
        # callback gets a sentence about anything that is missing.
        self.portable_secrets: Hook[[Home, Path, Callable[[str], None]], list[str]] = Hook()
        # Return the errors in the audit log and the stored approvals, for `fsck`.
        self.check_audit: Hook[[Database], list[str]] = Hook()
        self.check_approvals: Hook[[Database], list[str]] = Hook()
        # Unreadable agent records, each with a suggested fix.
        self.check_agent_records: Hook[[Database], list[tuple[str, str]]] = Hook()
        # Returns the `doctor` findings about the configured models.
        self.model_findings: Hook[[Config], Sequence[Finding]] = Hook()
        # Returns the `doctor` findings about the home's systemd unit.
        self.service_findings: Hook[[Home, Config | None], Sequence[Finding]] = Hook()
        # Why a node must not run after another machine took over its key, and a hint, or None.
        self.stood_down: Hook[[Home], tuple[str, str] | None] = Hook()
        # Loads an embedding model from a directory, as [embeddings] does.
        self.load_encoder: Hook[[Path], Encoder] = Hook()
        # Adds a note, unless the flag asks for a preview. Returns its path below the folder, or ""
        # if it is already there. Raises MalformedInput or OSError.
        self.add_note: Hook[[CopiedNote, bool], str] = Hook()
        # Called with the key of a peer before it is removed.
        self.on_untrust: list[Callable[[Database, bytes, DiskReserve], None]] = []
        # Called with a repaired database and the tables that lost rows. Returns a message about
        # anything that was disabled as a precaution, or an empty string.
        self.on_loss: list[Callable[[Database, frozenset[str]], str]] = []
        # Called during a backup with the node's database and its copy, after the agents' databases
        # are copied. Those copies are therefore newer than the node's.
        self.on_backup: list[Callable[[Database, Database], None]] = []
        # Called with a backup's database before it is put in place. May return notes for the owner.
        self.on_restore: list[Callable[[Database], Sequence[str] | None]] = []
        # The same for the messenger chats, with the unpacked home and whether they stay paired.
        self.restore_chats: Hook[[Database, Home, bool], list[str]] = Hook()
        # Called with a backup's database, and the old and new path of a folder that agents write.
        self.on_folder_moved: list[Callable[[Database, str, str], None]] = []
        # Returns the names of the model routes whose server is on the node's own machine.
        self.local_routes: Hook[[Config], list[str]] = Hook()


@cache
def home_hooks() -> HomeHooks:
    """Return the hooks that work without a running node, as set by the features."""
    hooks = HomeHooks()
    for module in each("hooks"):
        if hasattr(module, "fill"):
            module.fill(hooks)
    return hooks
