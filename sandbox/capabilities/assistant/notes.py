"""Host functions that write to a folder in `[agents.filesystem] writable`, for the owner.

Whether a write needs approval depends on what it changes. So `prepare` first works out the change,
the gate judges and shows that change, and `perform` makes no other. See docs/spec/labels.md.
"""

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, ClassVar, Final, Literal, Protocol, Self

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec, mount_name
from sandbox.capabilities.assistant.base import AssistantCall, json_response
from sandbox.capabilities.base import (
    THREAD_MS,
    Allow,
    CallContext,
    Deny,
    Effect,
    HostCall,
    NodeState,
    require_port,
)
from sandbox.capabilities.filesystem import GuestPath, secrets_mask
from sandbox.capabilities.labels import labels_of
from sandbox.errors import Fault, FaultCode, MalformedInput
from sandbox.formats import guest_json
from sandbox.rules.labels import CLEAN, SPEECH, Egress, Flow, Label, Reach
from sandbox.rules.permissions import Use
from sandbox.rules.secrets import Mask

if TYPE_CHECKING:
    from sandbox.ports import Ports, TaskRun

PLACE: Final = "notes"
TEXT_CHARS_MAX: Final = 12_000  # per call: a long recipe, which an approval request can still show
# By whether untrusted text, and whether private data, makes a write need approval.
_REACHES: Final = {
    (False, False): Reach.STAYS,
    (False, True): Reach.LOOKS,
    (True, False): Reach.CHANGES,
    (True, True): Reach.SENDS,
}
Kind = Literal["append", "edit", "keep"]


@dataclass(frozen=True, slots=True)
class WriteRequest:
    """A write as an agent asked for it.

    Attributes:
        root: The writable directory.
        name: The agent's name for a note below `root`, or for an attachment.
        typed: What the owner typed into the task.
        is_steered: Whether the task has read untrusted text.
    """

    kind: Kind
    root: str
    name: str
    old: str = ""
    new: str = ""
    typed: str = ""
    mask: Mask | None = None
    has_wide_exceptions: bool = False
    is_steered: bool = False


@dataclass(frozen=True, slots=True)
class NoteChange:
    """What a write would do.

    Attributes:
        below: The file's path below the writable directory.
        old, new: The whole lines that it removes and adds. For an attachment, `new` describes it.
        exception: How many lines it counts against the task's limit for an exception, or 0.
        is_trusted, is_public: Whether an agent lists the file's folder as that.
        is_typed_tick: Whether it only ticks off items that the owner named.
    """

    below: str
    old: str
    new: str
    exception: int = 0
    changes_urls: bool = False
    is_trusted: bool = False
    is_public: bool = False
    is_typed_tick: bool = False


class NotePort(Protocol):
    """Writes to the owner's folders. Methods raise PortRefused."""

    async def plan(self, task: "TaskRun", request: WriteRequest) -> NoteChange:
        """Return what `request` would change."""

    async def write(
        self, task: "TaskRun", number: int, request: WriteRequest, change: NoteChange
    ) -> None:
        """Make exactly `change`, and confirm it to the owner."""

    async def resume(self, task: "TaskRun", number: int) -> bool:
        """Finish the call's write if a crash interrupted it. Return whether it has been made."""


@dataclass(slots=True)
class _Plan:
    request: WriteRequest | None = None
    change: NoteChange | None = None


def writable_folders(context: CallContext) -> list[str]:
    """Return the folders to which the task may write, as the guest sees them."""
    if not _is_owner(context.task, context.ports):
        return []
    names = map(mount_name, context.agent.filesystem_writable)
    return [f"/{name}" for name in names if context.may_use(Use(Capability.FILESYSTEM, name))]


def _is_owner(task: "TaskRun", ports: "Ports") -> bool:
    return ports.permissions is not None and ports.permissions.is_owner(task)


@dataclass(frozen=True, slots=True)
class _WriteCall(HostCall):
    capability = Capability.FILESYSTEM
    effect = Effect.OUTSIDE
    is_kept = True
    is_planned = True
    json_bytes_max = 128 << 10
    kind: ClassVar[Kind]
    keys: ClassVar[tuple[str, ...]]  # the arguments for `path`, `new` and `old`

    path: str
    new: str = ""
    old: str = ""
    plan: _Plan = field(default_factory=_Plan, compare=False, repr=False)

    @classmethod
    def read(cls, request: object) -> Self:
        fields = guest_json.read(AssistantCall.read(request).text, chars_max=cls.json_bytes_max)
        values = [fields.get(key) for key in cls.keys] if isinstance(fields, dict) else [None]
        if not all(isinstance(value, str) for value in values):
            raise MalformedInput(f"expected an object with the strings {', '.join(cls.keys)}")
        path, *texts = (str(value).replace("\r\n", "\n") for value in values)
        if len(path) + sum(map(len, texts)) > TEXT_CHARS_MAX:
            raise MalformedInput(f"the text exceeds {TEXT_CHARS_MAX} characters; send it in parts")
        if any(letter < " " and letter not in "\n\t" for letter in "".join(texts)):
            raise MalformedInput("the text contains a control character")
        new, old, *_ = (*texts, "", "")
        return cls(path.strip(), new, old)

    @property
    def target(self) -> str:
        return self.path

    @property
    def risk_fields(self) -> tuple[str, ...]:
        return ("filesystem.write-note",)

    def _located(self, agent: AgentSpec) -> tuple[str, str]:
        """Return the writable directory and the name below it. Raises MalformedInput."""
        parts = GuestPath(
            tuple(part for part in self.path.split("/") if part not in {"", "."})
        ).parts
        roots = agent.filesystem_writable
        first = parts[0] if len(parts) > 1 else ""
        named = [root for root in agent.filesystem_allowed if mount_name(root) == first]
        named += [root for root in roots if mount_name(root).casefold() == first.casefold()]
        if named and named[0] in roots:
            return named[0], "/".join(parts[1:])
        if named or (first and self.path.startswith(("/", "~"))):
            raise MalformedInput("that folder is not writable")
        if len(roots) > 1:
            raise MalformedInput("start the path with its folder")
        return roots[0], "/".join(parts)

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:  # noqa: ARG002 - override
        if not agent.filesystem_writable:
            return Deny(FaultCode.NOT_ALLOWED, f"agent {agent.name} has no writable folder")
        try:
            return Allow(self._located(agent)[0])
        except MalformedInput as malformed:
            return Deny(FaultCode.INVALID, malformed.why)

    def use(self, target: str, state: NodeState) -> Use:  # noqa: ARG002 - override
        return Use(Capability.FILESYSTEM, mount_name(target))

    def problem(self, task: "TaskRun", agent: AgentSpec, ports: "Ports") -> Fault | None:  # noqa: ARG002 - override
        refusal = Fault(FaultCode.NOT_ALLOWED, "only the owner's tasks may write to a folder")
        return None if _is_owner(task, ports) else refusal

    async def prepare(self, context: CallContext) -> None:
        root, name = self._located(context.agent)
        request = WriteRequest(
            self.kind,
            root,
            name,
            self.old,
            self.new,
            context.typed_text,
            mask=secrets_mask(context),
            has_wide_exceptions=context.agent.behaviors.has_wide_note_exceptions,
            is_steered=_is_steered(context),
        )
        context.charge(THREAD_MS)
        self.plan.change = await _port(context).plan(context.task, request)
        self.plan.request = request

    @property
    def shown_arguments(self) -> tuple[str, ...]:
        request = self.plan.request
        change = self.plan.change
        if request is None or change is None:
            return (self.path,)
        path = f"/{mount_name(request.root)}/{change.below}"
        return (path, change.old, change.new) if self.kind == "edit" else (path, change.new)

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        found = self.decide(context.agent, NodeState(context.me, context.resolve))
        if isinstance(found, Deny):
            return Flow()
        # A result or error tells whether a name or passage exists, but quotes no note.
        names = Label.of_folder(found.target, found.target)
        source = names if self.kind == "edit" else CLEAN
        change = self.plan.change
        if change is None:
            return Flow(source, Egress(Reach.SENDS, PLACE), on_failure=names)
        asks_after_outside = not self._is_excepted(context, found.target, change)
        reach = _REACHES[asks_after_outside, change.changes_urls or change.is_public]
        return Flow(source, Egress(reach, PLACE), on_failure=names)

    def _is_excepted(self, context: CallContext, root: str, change: NoteChange) -> bool:
        """Return whether the change needs no approval despite the task's untrusted text."""
        if not change.exception or change.is_trusted:
            return False
        if self.kind != "edit" or change.is_typed_tick:
            return True
        return _label(context).has_read_only(root, f"{root}/{change.below}")

    async def perform(self, context: CallContext, target: str) -> str:
        if self.plan.change is None:  # an earlier attempt was interrupted after its authorization
            if await _port(context).resume(context.task, context.number):
                return json_response(None)
            await self.prepare(context)
        request = self.plan.request
        change = self.plan.change
        assert request is not None
        assert change is not None
        if not (_is_steered(context) and self._is_excepted(context, target, change)):
            change = replace(change, exception=0)
        await _port(context).write(context.task, context.number, request, change)
        return json_response(None)


def _label(context: CallContext) -> Label:
    return labels_of(context).current(context.task.id) or Label.unknown(PLACE)


def _is_steered(context: CallContext) -> bool:
    return bool(_label(context).outside - {SPEECH})


def _port(context: CallContext) -> NotePort:
    return require_port(context.ports.notes, "this node cannot write notes")


@dataclass(frozen=True, slots=True)
class AppendNote(_WriteCall):
    """Add lines to a note, and create it if necessary."""

    name = "filesystem.append-note"
    past_tense = "added to"
    kind = "append"
    keys = ("path", "text")


@dataclass(frozen=True, slots=True)
class EditNote(_WriteCall):
    """Replace the only occurrence of a passage in a note."""

    name = "filesystem.edit-note"
    past_tense = "edited"
    kind = "edit"
    keys = ("path", "new", "old")


@dataclass(frozen=True, slots=True)
class KeepFile(_WriteCall):
    """Save an attachment of the task's conversation in the first writable folder."""

    name = "filesystem.keep-file"
    past_tense = "kept"
    kind = "keep"
    keys = ("name",)

    def _located(self, agent: AgentSpec) -> tuple[str, str]:
        return agent.filesystem_writable[0], self.path

    def asks(self, agent: AgentSpec, state: NodeState) -> bool | None:  # noqa: ARG002 - override
        return None if self.plan.change and self.plan.change.exception else True
