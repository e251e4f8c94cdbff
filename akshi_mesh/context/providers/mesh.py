"""The features that find other nodes, and exchange tasks and journals with them."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Literal, NamedTuple, Protocol

if TYPE_CHECKING:
    from akshi_mesh.api.errors import Denied
    from akshi_mesh.api.shapes import JournalShare, PeerFiles, PeerGap, PeerRemoval, PoolInfo
    from akshi_mesh.context.providers.agents import Encoder
    from akshi_mesh.transport.broker_session import BrokerSession
    from akshi_mesh.transport.broker_url import BrokerUrl
    from sandbox.formats.a2a.profile import Profile
    from sandbox.rules.permissions import Permissions
    from sync.journal.entry import EntryPlace
    from sync.journal.redaction import Redaction
    from sync.journal.tables.files import FileRow
    from sync.tasks.views import TaskView


class Member(NamedTuple):
    """A node that can be selected by tag: a fleet member, or a peer that the owner has labeled."""

    key: bytes
    name: str
    tags: frozenset[str]


class MemberFinder(Protocol):
    """Finds the members of this node's fleet."""

    async def members_with(self, tag: str, /) -> Sequence[Member]:
        """Return all nodes with `tag` (`*` for any), including offline nodes and this one."""

    async def find_member(self, who: str, /) -> Member | None:
        """Look up a member by name or DID, and cache its addresses."""

    def member_named(self, who: str, /) -> bytes | None:
        """Return the public key of the node named `who`, or None, without any network request.

        This searches the fleet members that `find_member` has cached, and then the trusted nodes.
        """

    def require_registrar(self, who: str, /) -> None:
        """Raise ControlError if the fleet's registrar denied or did not answer the lookup of `who`.

        The registrar is the node that keeps the fleet's member list.
        """

    def is_known_non_member(self, key: bytes, /) -> bool:
        """Return whether the node `key` is known not to belong to any fleet that this node trusts.

        This is only known if this node trusts no fleet but its own, and an earlier lookup found no
        such member in that fleet.
        """

    def broker_login(self, url: BrokerUrl, /) -> str:
        """Return this node's credentials for a broker in its fleet, or "" for other brokers."""


class RevocationsProvider(Protocol):
    async def catch_up(self, session: BrokerSession) -> None:
        """Ask the registrars at a broker for revocations that this node missed. Waits briefly."""


class PermissionsProvider(Protocol):
    def for_model(self, peer: bytes, model: str) -> tuple[Permissions, ...]:
        """Return the limits on a peer's calls to a model that is shared with it."""


class InviteProvider(Protocol):
    def used_by(self, invitation: bytes) -> bytes | None:
        """Return the key that used an invitation: empty while it is open, None once it is void."""

    def side_of(self, peer: bytes) -> Literal["above", "below"] | None:
        """Return "above" for this node's inviter, "below" for a node it invited, or else None."""

    def undo(self, invitation_id: str) -> object:
        """Withdraw the invitation with this hexadecimal ID, and the trust that it created."""


class DiscoveryProvider(Protocol):
    def can_find_peers(self) -> bool:
        """Return whether discovery is enabled, on the local network or through other peers."""

    def lan_hint(self) -> str:
        """Return a hint on how to find a peer on the local network."""


class DirectoryProvider(Protocol):
    def last_seen_ms(self, peer: bytes) -> int | None:
        """Return when `peer` was last connected, or None."""

    def state_there(self, peer: bytes, agent: str) -> str:
        """Return the state that `peer` recently reported for one of its agents, or ""."""

    async def ask_briefly(self, peer: bytes) -> None:
        """Ask `peer` for the state of its agents, and wait briefly."""

    def keep_card(self, agent: str, card: Profile) -> None:
        """Store the agent card of a local agent that is an A2A server, or its schemas."""

    def card_of(self, agent: str) -> Profile:
        """Return what `keep_card` has stored for a local agent."""


class MailProvider(Protocol):
    def error(self, peer: bytes) -> tuple[str, str]:
        """Return why mail cannot be sent to `peer` and a hint, or two empty strings."""


class ReceiptsProvider(Protocol):
    def find(self, prefix: str) -> list[tuple[bytes, bytes, str, bool]]:
        """Return (ID, peer, agent, whether this node sent it) for up to two tasks, by prefix."""

    def has_served(self, peer: bytes, task_id: bytes) -> bool:
        """Return whether a receipt proves that this node ran the task for `peer`."""


class DeployProvider(Protocol):
    def may_reach(self, peer: bytes, tags: Collection[str], agent: str) -> bool:
        """Return whether this node's deployment may yet bring `agent` to a peer that has `tags`."""


class PoolProvider(Protocol):
    def infos(self) -> Iterable[PoolInfo]:
        """Describe each pool for which this node has had tasks since it started."""

    def is_draining(self) -> bool:
        """Return whether this node has stopped accepting pool tasks."""

    def require(self, tag: str) -> None:
        """Raise NotFound if no task for the pool with this tag could ever get a member."""

    def could_prefetch(self, agent: str) -> bool:
        """Return whether a member would take some of the queued tasks for `agent` ahead."""

    def explain(self, view: TaskView) -> tuple[str, str]:
        """Return why a pool task has not been assigned to a member, and a hint."""


class FilesProvider(Protocol):
    async def fetch(self, row: FileRow) -> None:
        """Return when a missing file is held, or cannot be fetched."""

    def with_peer(self, peer: bytes) -> PeerFiles | None:
        """Return what is left to exchange with `peer`, or None if this node has no files."""

    def gaps_with(self, peer: bytes) -> list[PeerGap]:
        """Describe the missing files that no peer lists. An acknowledged gap has no hint."""

    def remarks_on(self, peer: bytes) -> list[str]:
        """List the journals shared with `peer` whose files this node deliberately omits."""

    def acknowledge(self, journal: str) -> int:
        """Stop warning about a journal's missing files that no peer lists, and count them."""

    def forget_acknowledgments(self, journal: str) -> None:
        """Warn about the journal's missing files again."""

    def missing_files(self, places: Sequence[EntryPlace], peer: bytes) -> set[EntryPlace]:
        """Return the entries in `places` whose files have not all reached `peer`."""

    def refusal_of_files(self, journal: str, places: set[EntryPlace], peer: bytes) -> Denied | None:
        """Return the error for a peer that will not fetch the missing files of `places`."""

    def awaiting_files(self, journal: str, peer: bytes) -> set[EntryPlace]:
        """Return the entries whose files were attached here, and that `peer` has yet to fetch."""


class MoveProvider(Protocol):
    """What `invite` and `join` need to move a node in a tree. A failed check raises Denied."""

    def find(self, who: str) -> bytes:
        """Return the key of the node with this name, path or DID, or raise NotFound."""

    async def wait_for_consent(self, who: str, journals: Sequence[str]) -> None:
        """Wait a few seconds at most for the consent that lets `who` move to this node."""

    def check_arrival(self, node: bytes, may_write: Mapping[str, bool]) -> list[str]:
        """Check that `node` may move to this node, and return the journals in which it moves.

        `may_write` maps each journal of the invitation to whether the node could write to it.
        """

    def check_departure(self, new: bytes, journals: Sequence[str]) -> None:
        """Check that this node may follow `new` in `journals`."""

    def depart(self, new: bytes, journals: Sequence[str]) -> list[str]:
        """Leave the upstream of `journals`. Return a note for each journal that stays behind."""


class JournalProvider(Protocol):
    encoder: Encoder | None

    @property
    def moves(self) -> MoveProvider: ...

    def has_used_records(self, journal: str) -> bool: ...

    def redaction_for_others(self) -> Redaction:
        """Return what tokens and agents are shown of journals."""

    def may_have_records(self, journal: str) -> bool:
        """Return whether `journal` has records, or has no entries that would rule them out."""

    async def wait_returned(self, journals: list[str]) -> str:
        """Sync briefly. Return why a peer may still have entries that a restore lost, or ""."""

    def shares(self) -> dict[str, list[JournalShare]]:
        """Return who each shared journal is shared with."""

    def may_share(self, journal: str) -> bool:
        """Return whether `journal` can be shared with a new peer immediately."""

    async def set_files(self, journal: str, files: str) -> None:
        """Write the setting `files` of `journal` to runtime.toml, and apply it."""

    def open_removal(self, peer: bytes) -> PeerRemoval | None:
        """Describe the removal of `peer` by a node above, until the owner has decided about it."""

    def open_offers(self, peer: bytes) -> list[str]:
        """Return the journals that `peer` offers, without those that the owner has declined."""

    def read_only_offers(self, peer: bytes) -> list[str]:
        """Return the open offers under which `peer` would refuse this node's entries."""

    def adopt_terms(
        self, journal: str, peer: bytes, *, follows: bool, own_writers: bool, keep_erased: bool
    ) -> str:
        """Take what `peer` offers for a newly shared `journal`. Return a note, or "".

        With `follows`, the peer becomes the upstream if it offers that. It then also gets
        `destroyer:NAME`, unless `keep_erased` is set.
        """

    def is_removed(self, node: bytes) -> bool:
        """Return whether a ruling has removed `node` from the tree of any journal."""

    def check_write(self, journal: str) -> None:
        """Raise Denied if this node may only read `journal`."""

    async def fetch_from_keepers(self, journal: str) -> object:
        """Fetch a journal's entries from its keepers, if any, waiting a few seconds."""

    def gaps_with(self, peer: bytes) -> list[PeerGap]:
        """Return what is missing from the journals that are shared with `peer`."""

    def remarks_on(self, peer: bytes) -> list[str]:
        """Name the settings under which this node and `peer` differ on purpose."""
