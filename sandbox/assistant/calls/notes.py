"""Host functions that write to a folder in `[agents.filesystem] writable`, for the owner.

Whether a write needs approval depends on what it changes. So `prepare` first works out the change,
the gate checks and shows that change, and `perform` makes exactly that change. See
docs/spec/labels.md.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, ClassVar, Final, Literal, Protocol, Self

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec, mount_name
from sandbox.assistant.calls.base import AssistantCall, json_response
from sandbox.assistant.ports import own_ports
from sandbox.assistant.rules.note_exceptions import Exemption, NoteExceptions
from sandbox.assistant.rules.undoable import has_read_untrusted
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
from sandbox.errors import ActFailed, Fault, FaultCode, MalformedInput
from sandbox.formats import guest_json
from sandbox.rules.labels import CLEAN, Egress, Flow, Label, Reach, objection
from sandbox.rules.permissions import Use
from sandbox.rules.secrets import Mask

if TYPE_CHECKING:
    from sandbox.ports import Ports, TaskRun

PLACE: Final = "notes"  # the destination that an approval request names
TEXT_CHARS_MAX: Final = 12_000  # per call: a long recipe, which an approval request can still show
NAMES_MAX: Final = 100  # items that one call ticks off or removes
Kind = Literal["append", "edit", "keep"]


@dataclass(frozen=True, slots=True)
class WriteRequest:
    """A write as an agent asked for it.

    Attributes:
        root: The writable directory.
        name: The agent's name for a note below `root`, or for an attachment.
        old: The passage that an edit replaces.
        new: The text that replaces `old`, or that is appended.
        mask: Finds the node's secrets in a note.
        exceptions: Finds the exception that the change qualifies for.
        heading: The section to change, or "" for any. None treats the note as plain text.
        tick, remove: The names of the items that an edit changes, instead of `old`.
    """

    kind: Kind
    root: str
    name: str
    old: str = ""
    new: str = ""
    mask: Mask | None = None
    exceptions: NoteExceptions = field(default_factory=NoteExceptions)
    heading: str | None = None
    tick: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class NoteChange:
    """What a write would do.

    Attributes:
        below: The file's path below the writable directory.
        old, new: The whole lines that it removes and adds. For an attachment, `new` describes it.
        heading: The heading above those lines, if the request follows the note's structure.
        is_new: Whether it creates the note.
        exemption: The exception that the change qualifies for, if any.
        changes_urls: Whether it may change the URLs that a viewer loads for the note.
        is_trusted, is_public: Whether any agent lists the file's folder as `trusted`, or `public`.
        relies_on_undo: Whether the owner sees all of it and can undo it, in place of approving it.
    """

    below: str
    old: str
    new: str
    heading: str = ""
    is_new: bool = False
    exemption: Exemption | None = None
    changes_urls: bool = False
    is_trusted: bool = False
    is_public: bool = False
    relies_on_undo: bool = False


class NotePort(Protocol):
    """Writes to the owner's folders. Methods raise PortRefused."""

    async def plan(self, task: TaskRun, request: WriteRequest) -> NoteChange:
        """Return what `request` would change."""

    async def write(
        self, task: TaskRun, number: int, request: WriteRequest, change: NoteChange
    ) -> None:
        """Make exactly `change` for the host call `number`, and confirm it to the owner.

        If `change` has an exemption or is undoable, it must still qualify, and counts against the
        task's limit.
        """

    async def resume(self, task: TaskRun, number: int) -> str | None:
        """Finish the call's write if a crash interrupted it. If it was made, return its path."""


@dataclass(frozen=True, slots=True)
class _Plan:
    request: WriteRequest
    change: NoteChange


@dataclass(slots=True)
class _PlanSlot:
    """Holds the result of `prepare`, because a call is frozen."""

    plan: _Plan | None = None


def writable_folders(context: CallContext) -> list[str]:
    """Return the folders to which the task may write, as the guest sees them."""
    if not _is_owner(context.task, context.ports):
        return []
    names = map(mount_name, context.agent.filesystem_writable)
    return [f"/{name}" for name in names if context.may_use(Use(Capability.FILESYSTEM, name))]


def _is_owner(task: TaskRun, ports: Ports) -> bool:
    return ports.permissions is not None and ports.permissions.is_owner(task)


@dataclass(frozen=True, slots=True)
class _WriteCall(HostCall):
    capability = Capability.FILESYSTEM
    effect = Effect.OUTSIDE
    is_kept = True
    is_planned = True
    json_bytes_max = 128 << 10
    kind: ClassVar[Kind]
    keys: ClassVar[Mapping[str, str]]  # the key in the request's JSON for each field below

    path: str
    new: str = ""
    old: str = ""
    heading: str | None = None
    tick: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()
    prepared: _PlanSlot = field(default_factory=_PlanSlot, compare=False, repr=False)

    @classmethod
    def read(cls, request: object) -> Self:
        body = guest_json.read(AssistantCall.read(request).text, chars_max=cls.json_bytes_max)
        keys = cls.keys.values()
        if not (isinstance(body, dict) and all(isinstance(body.get(key), str) for key in keys)):
            raise MalformedInput(f"expected an object with the strings {', '.join(keys)}")
        texts = {name: str(body[key]).replace("\r\n", "\n") for name, key in cls.keys.items()}
        path = texts.pop("path")
        heading = body.get("heading")
        if not isinstance(heading, str | None):
            raise MalformedInput("heading: expected a string")
        tick = _names(body, "tick") if cls.kind == "edit" else ()
        remove = _names(body, "remove") if cls.kind == "edit" else ()
        if tick or remove:
            if texts["old"] or texts["new"]:
                raise MalformedInput("give either `old` and `new`, or `tick` and `remove`")
            heading = heading or ""
        written = "".join([*texts.values(), heading or "", *tick, *remove])
        if len(path) + len(written) > TEXT_CHARS_MAX:
            raise MalformedInput(f"the text exceeds {TEXT_CHARS_MAX} characters; send it in parts")
        if any(letter < " " and letter not in "\n\t" for letter in written):
            raise MalformedInput("the text contains a control character")
        heading = heading and heading.strip()
        return cls(path.strip(), texts.get("new", ""), texts.get("old", ""), heading, tick, remove)

    @property
    def target(self) -> str:
        return self.path

    @property
    def risk_fields(self) -> tuple[str, ...]:
        return ("filesystem.write-note",)

    def _located(self, agent: AgentSpec) -> tuple[str, str]:
        """Return the writable directory and the name below it. Raises MalformedInput."""
        names = tuple(name for name in self.path.split("/") if name not in {"", "."})
        parts = GuestPath(names).parts  # refuses ".." and overlong paths
        roots = agent.filesystem_writable
        folder = parts[0] if len(parts) > 1 else ""
        # An exact name comes first, so that a read-only folder is never taken for a writable one.
        named = [root for root in agent.filesystem_allowed if mount_name(root) == folder]
        named += [root for root in roots if mount_name(root).casefold() == folder.casefold()]
        if named and named[0] in roots:
            return named[0], "/".join(parts[1:])
        if named or (folder and self.path.startswith(("/", "~"))):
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

    def problem(self, task: TaskRun, agent: AgentSpec, ports: Ports) -> Fault | None:  # noqa: ARG002 - override
        refusal = Fault(FaultCode.NOT_ALLOWED, "only the owner's tasks may write to a folder")
        return None if _is_owner(task, ports) else refusal

    async def prepare(self, context: CallContext) -> None:
        self.prepared.plan = await self._plan(context)

    async def _plan(self, context: CallContext) -> _Plan:
        root, name = self._located(context.agent)
        exceptions = NoteExceptions(
            typed=context.typed_text,
            is_wide=context.agent.is_assistant,
            has_read_untrusted=_has_read_untrusted(context),
        )
        request = WriteRequest(
            self.kind,
            root,
            name,
            old=self.old,
            new=self.new,
            mask=secrets_mask(context),
            exceptions=exceptions,
            heading=self.heading,
            tick=self.tick,
            remove=self.remove,
        )
        context.charge(THREAD_MS)
        return _Plan(request, await _port(context).plan(context.task, request))

    @property
    def shown_arguments(self) -> tuple[str, ...]:
        plan = self.prepared.plan
        if plan is None:
            return (self.path,)
        change = plan.change
        path = f"/{mount_name(plan.request.root)}/{change.below}"
        # A notification may show an append. It must not quote the note, so an append only shows a
        # heading that the agent named itself.
        if change.heading and (self.heading or self.kind == "edit"):
            path += f", under {change.heading}"
        return (path, change.old, change.new) if self.kind == "edit" else (path, change.new)

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        decision = self.decide(context.agent, NodeState(context.me, context.resolve))
        if isinstance(decision, Deny):
            return Flow()
        # A result or error tells whether a name or passage exists, but quotes no note.
        names = Label.of_folder(decision.target, decision.target)
        source = names if self.kind == "edit" else CLEAN
        plan = self.prepared.plan
        reach = Reach.SENDS if plan is None else _reach(context, plan)
        return Flow(source, Egress(reach, PLACE), on_failure=names)

    async def perform(self, context: CallContext, target: str) -> str:
        path = f"/{mount_name(target)}/{await self._write(context)}"
        # A note's name is private, but a kept file is named after the task's own attachment.
        return json_response(path if self.kind == "keep" else None)

    async def _write(self, context: CallContext) -> str:
        """Make the change, and return the file's path below the writable directory."""
        port = _port(context)
        if self.prepared.plan is None:  # an earlier attempt was interrupted after its authorization
            if path := await port.resume(context.task, context.number):
                return path
            self.prepared.plan = await self._plan(context)
            _require_still_free(context, self.prepared.plan)
        plan = self.prepared.plan
        await port.write(context.task, context.number, plan.request, _as_counted(context, plan))
        return plan.change.below


def _names(body: Mapping[str, object], key: str) -> tuple[str, ...]:
    names = body.get(key, [])
    if not (isinstance(names, list) and all(isinstance(name, str) for name in names)):
        raise MalformedInput(f"{key}: expected a list of strings")
    if len(names) > NAMES_MAX:
        raise MalformedInput(f"{key}: expected at most {NAMES_MAX} items; send them in parts")
    return tuple(names)


def _reach(context: CallContext, plan: _Plan) -> Reach:
    """Return how far a write reaches, which decides when it needs approval.

    After untrusted text, it needs approval unless it is exempt or undoable. After private data, it
    needs approval if others may see it: in a public folder, or in a URL that a viewer loads.
    """
    may_leak = plan.change.is_public or plan.change.changes_urls
    if plan.change.relies_on_undo or _is_exempt(context, plan):
        return Reach.LOOKS if may_leak else Reach.STAYS
    return Reach.SENDS if may_leak else Reach.CHANGES


def _as_counted(context: CallContext, plan: _Plan) -> NoteChange:
    """Return the change with only the rule that spared it an approval, whose limit it then uses."""
    if not _has_read_untrusted(context):
        return replace(plan.change, relies_on_undo=False, exemption=None)
    if plan.change.relies_on_undo or not _is_exempt(context, plan):
        return replace(plan.change, exemption=None)
    return plan.change


def _require_still_free(context: CallContext, plan: _Plan) -> None:
    """Refuse a write that was planned again after a crash, if it would now need approval.

    The gate may have allowed the write as undoable, but the note or the turn's other changes may
    differ now.
    """
    rules = context.agent.labels
    egress = Egress(_reach(context, plan), PLACE)
    if rules and rules.ask_less and objection(rules, _label(context), egress):
        raise ActFailed(FaultCode.INVALID, "the write was interrupted; make the same call again")


def _is_exempt(context: CallContext, plan: _Plan) -> bool:
    """Return whether a write needs no approval even if the task has read untrusted text."""
    change = plan.change
    if change.exemption is None or change.is_trusted:
        return False
    return change.exemption.holds(_label(context), plan.request.root, change.below)


def _label(context: CallContext) -> Label:
    return labels_of(context).current(context.task.id) or Label.unknown(PLACE)


def _has_read_untrusted(context: CallContext) -> bool:
    return has_read_untrusted(_label(context))


def _port(context: CallContext) -> NotePort:
    return require_port(own_ports(context.ports).notes, "this node cannot write notes")


@dataclass(frozen=True, slots=True)
class AppendNote(_WriteCall):
    """Add lines to a note, and create it if necessary."""

    name = "filesystem.append-note"
    past_tense = "added to"
    kind = "append"
    keys: ClassVar = {"path": "path", "new": "text"}


@dataclass(frozen=True, slots=True)
class EditNote(_WriteCall):
    """Replace the only occurrence of a passage in a note, or tick off and remove items."""

    name = "filesystem.edit-note"
    past_tense = "edited"
    kind = "edit"
    keys: ClassVar = {"path": "path", "new": "new", "old": "old"}


@dataclass(frozen=True, slots=True)
class KeepFile(_WriteCall):
    """Save an attachment of the task's conversation in the first writable folder."""

    name = "filesystem.keep-file"
    past_tense = "kept"
    kind = "keep"
    keys: ClassVar = {"path": "name"}

    def _located(self, agent: AgentSpec) -> tuple[str, str]:
        return agent.filesystem_writable[0], self.path

    def asks(self, agent: AgentSpec, state: NodeState) -> bool | None:  # noqa: ARG002 - override
        """Require approval, whatever the task's label, unless the file is the owner's own."""
        plan = self.prepared.plan
        return None if plan and plan.change.exemption else True
