"""Typed hooks, which let code call a feature that it is not allowed to import.

    node.hooks.schedules.fill(service.rules_by_agent)         # in the feature's `build`
    node.hooks.schedules()                                    # anywhere else, later

A `Hook` has exactly one implementation, and filling it twice is an error. So is calling it before
its feature is built, so a `build` function should only pass hooks on. Hooks that are lists accept
any number of callbacks.

`NodeHooks` belong to a running node. `home_hooks.py` has those that also work without one.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple, Protocol

from sync.hook import Hook

if TYPE_CHECKING:
    from pathlib import Path

    from akshi_mesh.api.readiness import Lack
    from akshi_mesh.api.shapes import AgentInfo, JournalGap, LastCopy
    from akshi_mesh.config.model import Config
    from akshi_mesh.context.posts import NoticeSink, Posts
    from akshi_mesh.context.undoable_turns import UndoableTurns
    from akshi_mesh.transport.broker_session import BrokerSession
    from akshi_mesh.transport.broker_url import BrokerUrl
    from sandbox.agent_spec import AgentSpec
    from sandbox.formats.a2a.profile import Profile
    from sandbox.models.traits import ModelTraits
    from sandbox.ports import TaskRun
    from sandbox.rules.budget import Money, SpendPolicy
    from sandbox.rules.permissions import Permissions
    from sandbox.runtimes.native.process import ProgramProcess
    from sync.tasks.label_bits import LabelBits
    from sync.tasks.views import TaskView

SpentToday = tuple[bool, Sequence[tuple[str, "Money"]]]
# Returns the text that is spoken in a recording. Raises OperatorError.
Transcriber = Callable[[bytes], Awaitable[str]]


class KeepSecret(Protocol):
    """A callback that saves a secret in the node's secret store. Raises AkshiError on failure."""

    async def __call__(
        self,
        name: str,
        value: str,
        *,
        endpoint: str,
        agent: str,
        header: str | None = None,
        format: str | None = None,
    ) -> None: ...


# An embedding model's directory uses the model hub layout. The first file that exists is used.
ENCODER_FILES = ("model.onnx", "onnx/model_quantized.onnx", "onnx/model.onnx")
TOKENIZER_FILE = "tokenizer.json"


class Encoder(Protocol):
    """The text embedding model that is configured in [embeddings].

    `name` has a suffix after `#` that changes whenever the model's files change.
    """

    name: str

    def vectors(self, texts: Sequence[str]) -> list[list[float]]:
        """Return an embedding for each string. This call blocks."""


@dataclass(frozen=True, slots=True)
class Waiting:
    """The content of a notification about a request that awaits the user, such as an approval.

    `is_open` is false once the request is resolved. Only `detailed` and `parts` can contain private
    data, and only if `is_private` is true.
    """

    id: str  # for commands, such as apr-3f0c9a1e5b7d2468
    who: str  # the requester
    place: str  # the name of the node
    what: str
    is_open: bool
    sentence: str = ""  # such as "clerk on bob wants to use the tool write_file of files"
    reason: str = ""  # such as "this tool may change things"
    parts: tuple[tuple[str, str], ...] = ()  # (name, value) pairs, for a short request
    node: str = "self"  # or the DID of the requesting node
    detailed: str = ""  # `sentence`, including the values that the agent chose
    is_private: bool = False
    is_held: bool = False  # shown in a chat, so the notification is deferred


class ApprovalText(NamedTuple):
    """An approval request in full, without control characters except newlines in `parts`."""

    heading: str  # what will happen
    parts: tuple[tuple[str, str], ...]  # every value that the heading does not state, with its name
    why: str
    sources: tuple[str, ...]  # what the task has read
    outline: str  # replaces all of the above where the request may not be shown
    button: str  # the label of the answer that approves it


class ScheduledRuns(NamedTuple):
    """A schedule's `notify` setting, and the IDs of its recent tasks, newest first."""

    schedule: str  # AGENT or AGENT/NAME
    notify: str | None
    task_ids: tuple[bytes, ...]


class RemovedDevice(NamedTuple):
    """A device that the owner removed from the device group, or that a removal dropped.

    `is_lost` is false only if the owner said that the device was retired.
    """

    key: bytes
    name: str
    is_lost: bool


class GroupJoined(NamedTuple):
    """The result of joining a device group: a message, and what else the owner should know."""

    message: str
    notes: tuple[str, ...] = ()


class DeviceChange(NamedTuple):
    """Something that a device changed on this node, for the report of `devices remove`."""

    what: str  # such as "deployed the agent miner"
    undo: str  # the command that undoes it on this node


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


class NodeHooks:
    """Callbacks through which the features of a running node call each other."""

    def __init__(self) -> None:
        # Each agent's schedule. Use `str` to format one.
        self.schedules: Hook[[], Mapping[str, object]] = Hook()
        self.schedule_count: Hook[[], int] = Hook()  # including reminders
        self.scheduled_runs: Hook[[], Sequence[ScheduledRuns]] = Hook()
        # The node that asked for the schedule which started this task, or None for other tasks.
        self.schedule_creator: Hook[[bytes], bytes | None] = Hook()
        # The schedule which started this task, in words, or "" for other tasks.
        self.describe_scheduled_run: Hook[[bytes], str] = Hook()
        # Whether a command, page or program has recently fetched this task's failure.
        self.is_failure_seen: Hook[[bytes], bool] = Hook()
        # The model route names, the [embeddings] model, and the embedding model that agents use.
        self.model_routes: Hook[[], Sequence[str]] = Hook()
        self.encoder: Hook[[], Encoder | None] = Hook()
        self.vector_model: Hook[[], str] = Hook()
        # The features of the model that an agent gets when it requests the given name.
        self.model_traits: Hook[[str, str], Awaitable[ModelTraits]] = Hook()
        # The transcription route, if the owner has added one.
        self.transcriber: Hook[[], Transcriber | None] = Hook()
        # Whether payments are halted, and each agent's spending today.
        self.spent_today: Hook[[], SpentToday] = Hook()
        # The budget of an API client, such as `client.editor`.
        self.budget_of_client: Hook[[str], SpendPolicy | None] = Hook()
        # The same for the account of a peer that calls this node's models.
        self.budget_of_peer: Hook[[str], SpendPolicy | None] = Hook()
        # The limits on a peer's calls to a model that is shared with it.
        self.model_permissions: Hook[[bytes, str], tuple[Permissions, ...]] = Hook()
        # The token hash of `did:key:…/client.NAME`, or empty for another node's client.
        self.token_of_client: Hook[[str], bytes] = Hook()
        # The kinds of data that a running task has read, or None if its agent has no labels.
        self.label_bits: Hook[[bytes], LabelBits | None] = Hook()
        # The fact that this task's call with this number was approved to store as not private.
        self.public_fact: Hook[[bytes, int], str | None] = Hook()
        # Likewise, the fact that it was approved to store as private.
        self.private_fact: Hook[[bytes, int], str | None] = Hook()
        # Whether a subtask's result will be posted, because its parent has stopped waiting for it.
        self.is_subtask_detached: Hook[[bytes], bool] = Hook()
        # Whether peer discovery is enabled.
        self.has_discovery: Hook[[], bool] = Hook()
        # A hint on how to find a peer on the local network.
        self.lan_hint: Hook[[], str] = Hook()
        # Called with the name and agent card of an agent that is an A2A server.
        self.card_seen: Hook[[str, Profile], None] = Hook()
        # The workspace directory for an agent's name and a conversation's key. It may not exist.
        self.workspace_of: Hook[[str, bytes], Path | None] = Hook()
        # The running process that uses this workspace.
        self.program_in: Hook[[Path], ProgramProcess | None] = Hook()
        # Stops the process that uses this workspace, and waits for it to exit.
        self.end_program_in: Hook[[Path], Awaitable[None]] = Hook()
        # Deletes the workspace of the conversation with this key. Returns False if it is in use.
        self.erase_workspace: Hook[[bytes], Awaitable[bool]] = Hook()
        # An agent's document indexing progress, and the state of all agents.
        self.reading: Hook[[str], str] = Hook()
        self.agent_infos: Hook[[], Sequence[AgentInfo]] = Hook()
        # Whether an agent with this name was installed here, and is not purged.
        self.has_agent_records: Hook[[str], bool] = Hook()
        # The state that a peer recently reported for one of its agents, or an empty string.
        self.state_there: Hook[[bytes, str], str] = Hook()
        # Asks a peer for the state of its agents, and waits briefly.
        self.ask_for_agents: Hook[[bytes], Awaitable[None]] = Hook()
        # Looks up the members of this node's fleet.
        self.members: Hook[[], MemberFinder] = Hook()
        # Asks the registrars at a broker for revocations that this node has missed; waits briefly.
        self.catch_up_revocations: Hook[[BrokerSession], Awaitable[None]] = Hook()
        # Why mail cannot be sent to a peer, and a hint. Both are empty if no problem is known.
        self.mail_error: Hook[[bytes], tuple[str, str]] = Hook()
        # Whether a receipt proves that this node ran the task for the peer.
        self.has_served: Hook[[bytes, bytes], bool] = Hook()
        # Whether this journal can be shared with a new peer immediately.
        self.may_share: Hook[[str], bool] = Hook()
        # Fetches a journal's entries from its keepers, if any, waiting a few seconds.
        self.fetch_journal: Hook[[str], Awaitable[object]] = Hook()
        # Stores a secret that the node obtained itself.
        self.secret_keeper: Hook[[], KeepSecret] = Hook()
        # The dashboard URL for notifications, or empty if it has no stable address.
        self.dashboard_url: Hook[[], str] = Hook()
        # The dashboard's configured port, and whether a browser may have its cookie for a host.
        self.dashboard_port: Hook[[], int | None] = Hook()
        self.is_dashboard_host: Hook[[str], bool] = Hook()
        # Whether the node with this DID may answer approval requests (own device or operator).
        self.is_operator: Hook[[str], bool] = Hook()
        # Whether the peer has a pending approval request that this node may answer.
        self.has_open_request_from: Hook[[bytes], bool] = Hook()
        # Yields the requests that need the user's attention, and then each change.
        self.waiting: Hook[[], AsyncGenerator[Waiting]] = Hook()
        # Describes the approval request with this `NODE/ID`. Raises NotFound.
        self.describe_approval: Hook[[str], ApprovalText] = Hook()
        self._add_chat_hooks()
        self._add_pool_hooks()
        self._add_device_hooks()
        self._add_post_hooks()

    def _add_chat_hooks(self) -> None:
        """Add the hooks for the commands that the node answers in a chat."""
        # The models that take prompts, and those that an agent gets if it names none, in order.
        self.prompt_models: Hook[[], Sequence[str]] = Hook()
        self.usual_models: Hook[[str], Sequence[str]] = Hook()
        # The ID and text of each fact that an agent recalls in a chat on the owner's device.
        self.recalled_facts: Hook[[str, bytes], Sequence[tuple[int, str, bool]]] = Hook()
        # Reverses an agent's latest change to a folder; see `NoteService.undo`.
        self.undo_note: Hook[[str], Awaitable[tuple[str, str | None] | None]] = Hook()
        self.older_note_change: Hook[[str], str] = Hook()  # see `NoteService.older_change`
        # The changes of each turn of an agent with `ask_less`, and the two halves of undoing them.
        self.undoable_turns: Hook[[], UndoableTurns] = Hook()
        self.undo_notes_of: Hook[[bytes, Callable[[], None]], Awaitable[None]] = Hook()
        self.undo_schedule: Hook[[str], None] = Hook()  # see `ScheduleUndo.revert`
        # Whether any API client may send tasks to `did:key:…/AGENT`.
        self.is_open_to_clients: Hook[[str], bool] = Hook()
        # Whether a peer is a full device of the group, and has all the rights of that role here.
        self.is_unrestricted_device: Hook[[bytes], bool] = Hook()
        # Whether the owner removed a device, and said that it was not lost.
        self.is_retired_device: Hook[[bytes], bool] = Hook()

    def _add_post_hooks(self) -> None:
        """Add the hooks through which features reach the owner without being asked."""
        # The messages that answer no question. Available once all features are built.
        self.posts: Hook[[], Posts] = Hook()
        # Confirms a task's change to the owner; see `ConfirmationPort.confirm`.
        self.confirm: Hook[[TaskRun, str, str], None] = Hook()
        # Takes the ID of an attended task and the number of its new confirmation.
        self.expect_shown: Hook[[bytes, int], None] = Hook()
        # See `OwnerReach.will_tell`.
        self.will_tell_owner: Hook[[str | None, bytes | None], bool] = Hook()
        # Call this after a destination is turned on or off. It has a default because `channels`
        # calls it before `task` is built.
        self.destinations_changed: Hook[[], None] = Hook(lambda: None)
        # Whether [notify] has a destination.
        self.has_notifications: Hook[[], bool] = Hook()
        # Notifies the owner of a problem, given its subject and a sentence without private data.
        self.announce_problem: Hook[[str, str], None] = Hook()
        # Each returns notes for the owner about a reload, given the old and the new configuration.
        self.reload_notes: list[Callable[[Config, Config], Iterable[str]]] = []
        # Further destinations for notices. Call the second hook after one is turned on or off.
        self.notice_sinks: list[NoticeSink] = []
        self.notice_sinks_changed: Hook[[], None] = Hook()

    def _add_device_hooks(self) -> None:
        """Add the hooks that connect the owner's device group to other features."""
        # Raises Denied if this node cannot join the group with this ID.
        self.check_group: Hook[[bytes], None] = Hook()
        # Joins a group, given a trusted member's key and the group's ID.
        self.join_group: Hook[[bytes, bytes], Awaitable[GroupJoined]] = Hook()
        # The ID of this node's group, which is the public half of its recovery key, or None.
        self.group_id: Hook[[], bytes | None] = Hook()
        # A peer's role in the group, or empty if it is not a member.
        self.device_role: Hook[[bytes], str] = Hook()
        # Whether a node's agent is the built-in documents agent, and the node is this one or an
        # unrestricted full device.
        self.is_own_documents_agent: Hook[[bytes, str], bool] = Hook()
        # Sends the owner a notification that a device was added.
        self.announce_device: Hook[[str], None] = Hook()
        # Called when a removal takes effect here. A crash can repeat a call.
        self.on_device_removed: list[Callable[[RemovedDevice], None]] = []
        # Each returns what the device with this key has changed here, and is still in effect.
        self.device_changes: list[Callable[[bytes], Iterable[DeviceChange]]] = []
        # The key that used an invitation: empty while it is open, None once it is void.
        self.invited_peer: Hook[[bytes], bytes | None] = Hook()
        # Withdraws the invitation with this hexadecimal ID, and the trust that it created.
        self.undo_invitation: Hook[[str], object] = Hook()
        # This node's newest sealed copy on another machine, if there is one.
        self.last_copy: Hook[[], LastCopy | None] = Hook()
        # What is missing from the journals that are shared with a peer.
        self.journal_gaps: Hook[[bytes], list[JournalGap]] = Hook(lambda _peer: [])
        # Called with a journal's name, in each transaction of `journal remove`.
        self.journal_removed: Hook[[str], None] = Hook()
        # When a peer was last connected, or None.
        self.last_seen_ms: Hook[[bytes], int | None] = Hook()

    def _add_pool_hooks(self) -> None:
        """Add the hooks for pools, which assign each task to one of the nodes with a given tag."""
        # Each feature adds a check for missing prerequisites. `lacks_of` combines their results.
        self.needs: list[Callable[[AgentSpec], Iterable[Lack]]] = []
        self.lacks_of: Hook[[str], Sequence[Lack]] = Hook()
        # The secrets that are bound to an agent or to `route.NAME`, and cannot be used.
        self.missing_secrets: Hook[[str], Iterable[Lack]] = Hook()
        # How many of an agent's recent tasks failed, and the time of the last failure.
        self.failures_of: Hook[[str], tuple[int, float]] = Hook()
        # Called on a registrar when a member has joined or has started.
        self.on_member_seen: list[Callable[[], None]] = []
        # How many tasks a local agent runs concurrently.
        self.capacity_of: Hook[[str], int] = Hook()
        # Raises NotFound if no task for the pool with this tag could ever get a member.
        self.require_pool: Hook[[str], None] = Hook()
        # Whether this node has stopped accepting pool tasks.
        self.is_draining: Hook[[], bool] = Hook()
        # Why a pool task has not been assigned to a member, and a hint.
        self.why_unplaced: Hook[[TaskView], tuple[str, str]] = Hook()
