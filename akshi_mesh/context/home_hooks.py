"""Calls into features that work on a home's files, whether or not its node is running.

Each protocol is implemented by the feature's `hooks.py` module, which imports its code lazily.
That module's `fill` function adds the feature's listeners. `program/hook_providers.py` builds
the `HomeHooks`, and passes them to the node, to a `StoppedNode` and to each command's `Session`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence, Set
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

if TYPE_CHECKING:
    from pathlib import Path

    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.config.model import Config
    from akshi_mesh.context.stopped_node import StoppedNode
    from akshi_mesh.process.disk_reserve import DiskReserve
    from akshi_mesh.process.home import Home
    from sandbox.agent_spec import AgentSpec
    from sandbox.ports import SecretsPort
    from sandbox.rules.endpoint import Url
    from sandbox.rules.secrets import SecretBinding
    from sync.journal.messages import Policy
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


class StoredFile(NamedTuple):
    """An entry's file, at `name` in `Home.files_path`. It may still be moving from `earlier`."""

    name: str
    earlier: str
    size_bytes: int
    sha256: str


class CopiedNote(NamedTuple):
    """The file `source` of a copy, which belongs at `below` in the notes folder `root`.

    Nothing is written into the node's `home`, or into the workspaces of its `agents`.
    """

    source: Path
    root: str
    below: str
    home: str
    agents: Sequence[AgentSpec]


class AgentsHomeProvider(Protocol):
    def check_records(self, database: Database) -> list[tuple[str, str]]:
        """Return an error and a suggested fix for each unreadable agent record."""


class ApprovalsHomeProvider(Protocol):
    def check(self, database: Database) -> list[str]:
        """Return the errors in the stored approvals."""


class AuditHomeProvider(Protocol):
    def check(self, database: Database) -> list[str]:
        """Return the errors in the audit log."""


class BackupsHomeProvider(Protocol):
    def stood_down(self, home: Home) -> tuple[str, str] | None:
        """If another machine took over the node's key, return why it must not run, and a hint."""


class ClientHomeProvider(Protocol):
    def suspend_tokens(self, database: Database) -> None:
        """Suspend the tokens in a backup's database, since the owner may have removed them."""


class DevicesHomeProvider(Protocol):
    def stored_group(self, home: Home) -> StoredGroup:
        """Read the device group from its file. Raises IdentityError."""


class FilesHomeProvider(Protocol):
    def check(
        self, hooks: HomeHooks, home: Home, config: Config, database: Database, *, hashes: bool
    ) -> tuple[list[Finding], list[str]]:
        """Check the files of entries. Return the findings, and the names of the lost files."""

    def to_back_up(self, home: Home, database: Database) -> list[StoredFile]:
        """Return every file that the node stores, including those of unfinished tasks."""


class GrantHomeProvider(Protocol):
    def withdraw(self, node: StoppedNode, key: bytes) -> bool:
        """Revoke the grants of `key`, and return whether it had any."""

    def refuse_unlisted(self, database: Database) -> None:
        """Refuse the grants that this node has signed, but that `database` does not list."""


class ProxyHomeProvider(Protocol):
    def use(self, config: Config, secrets: SecretsPort) -> None:
        """Apply the node's proxy settings to the requests of this process."""


class SecretsHomeProvider(Protocol):
    def open_broker(self, node: StoppedNode) -> SecretsPort:
        """Open the secrets of a stopped node, for a command that makes requests."""

    def stored_for(self, node: StoppedNode, user: str, url: Url) -> Mapping[SecretBinding, str]:
        """Return the values in the vault that `user` needs to POST to `url`, and the proxy's.

        Raises PortRefused if a secret is missing, locked or revoked.
        """

    def write_portable(self, home: Home, folder: Path, note: Callable[[str], None]) -> list[str]:
        """Write portable versions of `security/` files for a backup, and return their names.

        `note` gets a sentence about anything that is missing.
        """


class TrustHomeProvider(Protocol):
    def stored_policy(self, home: Home, config: Config, database: Database) -> Policy:
        """Return who may read and write journals, except through grants. Raises IdentityError."""


class AssistantHomeProvider(Protocol):
    def agent_setup(self) -> Any:
        """Return the `AssistantSetup` of the `agents` feature, whose types are above this layer."""

    def add_note(self, note: CopiedNote, *, is_preview: bool) -> str:
        """Add a note, and return its path below the folder, or "" if it is already there.

        A preview writes nothing. Raises MalformedInput or OSError.
        """

    def restore_chats(self, database: Database, home: Home, *, keeps_chats: bool) -> list[str]:
        """Unpair a backup's messenger chats, unless `keeps_chats`. Return notes for the owner."""


class HomeHooks:
    """The features that work on a home's files, and the listeners for changes to those files."""

    agents: AgentsHomeProvider
    approvals: ApprovalsHomeProvider
    audit: AuditHomeProvider
    backups: BackupsHomeProvider
    client: ClientHomeProvider
    devices: DevicesHomeProvider
    files: FilesHomeProvider
    grant: GrantHomeProvider
    proxy: ProxyHomeProvider
    secrets: SecretsHomeProvider
    trust: TrustHomeProvider
    assistant: AssistantHomeProvider | None = None  # None if its package is absent
    tables: Callable[[], Sequence[str]]  # the schema of node.db; this imports every service
    build_offline: Callable[[str, StoppedNode], Any]  # constructs the service of a feature

    def __init__(self) -> None:
        # Called with the key of a peer before it is removed.
        self.on_untrust: list[Callable[[Database, bytes, DiskReserve], None]] = []
        # Called with a repaired database and its incomplete or unverified tables. Returns a message
        # about anything that was disabled as a precaution, or an empty string.
        self.on_loss: list[Callable[[Database, frozenset[str]], str]] = []
        # Called with a database that was set aside, the node's, and the IDs of the journal logs
        # that gained entries from it. Each copies what its key names, which belongs with them.
        self.on_recovery: dict[str, Callable[[Database, Database, Set[bytes]], None]] = {}
        # Called during a backup with the node's database and its copy, after the agents' databases
        # are copied. Those copies are therefore newer than the node's.
        self.on_backup: list[Callable[[Database, Database], None]] = []
        # Called with a backup's database before it is put in place. May return notes for the owner.
        self.on_restore: list[Callable[[Database], Sequence[str] | None]] = []
        # Called with a backup's database, and the old and new path of a folder that agents write.
        self.on_folder_moved: list[Callable[[Database, str, str], None]] = []

    def guard_new_database(self, database: Database) -> None:
        """End approval on first use, and refuse earlier grants, because node.db was lost."""
        database.create(self.tables())
        # `refuse_unlisted` leaves a row, so a later start does not undo the owner's decisions.
        if not database.value("SELECT 1 FROM grants_withdrawn"):
            lost = frozenset({"agent_modules", "agent_paths", "mcp_pins", "store_labels"})
            with database.transaction(fsync=True):
                for on_loss in self.on_loss:
                    on_loss(database, lost)
        self.grant.refuse_unlisted(database)
