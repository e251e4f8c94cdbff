"""Information flow labels: what a task has read, and which of its calls therefore need approval.

A label holds two sets of sources, and only grows. The node never inspects content. It assumes that
every call carries everything that the task has read.

    outside   untrusted input     a call with side effects may result from prompt injection
    private   confidential data   a call that leaves the node may exfiltrate it

`ASKS` is the policy table, and `objection` applies it. Spec: docs/spec/labels.md.
"""

import json
import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from pathlib import PurePosixPath
from typing import Final, NamedTuple, Self

from sandbox.errors import MalformedInput
from sandbox.fingerprint import HASHED_IF_SET
from sandbox.rules import destinations, tool_lines
from sandbox.rules.approvals import SCOPES_MAX
from sandbox.rules.endpoint import METHODS, Url
from sandbox.rules.objections import Objection

SOURCES_MAX: Final = 8  # per set; additional sources are merged into OTHERS
OTHERS: Final = "others"
ATTACHMENT: Final = "attachment"
CONVERSATIONS: Final = "conversations"  # `_SOURCE` omits it, so nobody can vouch for it
HISTORY: Final = "history"
LOCATION: Final = "location"
MEMORY: Final = "memory"
SCHEDULES: Final = "schedules"
THE_WEB: Final = "the web"  # where a question to a web agent goes
# A transcript of the owner's speech. It may be misheard, so it must not become a trusted fact
# without approval. For every other call, it is the owner's request.
SPEECH: Final = "a voice note"
_SOURCE: Final = re.compile(
    r"files:/[^/]+|(?:mcp|peer|journal|postgres):[^/\s]+|client:[^/\s]+/[^/\s]+"
    r"|s3://[a-z0-9.-]+|attachment|history|location|memory"
)
_SCOPE: Final = re.compile(
    r"send [^/\s]+/[^/\s*]+(?: if documents)?|send self/[^/\s*]+ exactly sha256:[0-9a-f]{64}"
    r"|charge .+ by \S+|append(?: [A-Za-z0-9_.-]+)?"
    r"|use postgres:[A-Za-z0-9_.-]+(?: to \*)?|(?:GET|PUT|DELETE) s3://[a-z0-9.-]+"
)


@dataclass(frozen=True, slots=True)
class Label:
    """A data flow label: the sources whose data has reached a task or one of an agent's stores.

    `outside` lists the untrusted sources, and `private` lists the confidential ones. If all that
    was read of a writable folder is its names and one file, `narrowed` pairs that source with the
    folder's path and the file's. A source without such a pair stands for the whole folder.

    >>> both = Label.from_outside("https://a.example") | Label.unknown("files:/notes")
    >>> sorted(both.outside), sorted(both.private)
    (['files:/notes', 'https://a.example'], ['files:/notes'])
    """

    outside: frozenset[str] = frozenset()
    private: frozenset[str] = frozenset()
    narrowed: frozenset[tuple[str, str]] = field(default=frozenset(), kw_only=True)

    @classmethod
    def of(cls, source: str, *, is_outside: bool, is_private: bool) -> Self:
        """Return a label that marks `source` as untrusted (`is_outside`) and/or private."""
        named = frozenset({source})
        none = frozenset[str]()
        return cls(named if is_outside else none, named if is_private else none)

    @classmethod
    def from_outside(cls, source: str) -> Self:
        """Return the data flow label that marks data from `source` as untrusted but not private."""
        return cls.of(source, is_outside=True, is_private=False)

    @classmethod
    def unknown(cls, source: str) -> Self:
        """Return the most restrictive label for `source`: both untrusted and private."""
        return cls.of(source, is_outside=True, is_private=True)

    @classmethod
    def of_folder(cls, root: str, path: str) -> Self:
        """Return the label of the names in the writable folder `root`, and of the file `path`."""
        source = f"files:/{PurePosixPath(root).name or 'root'}"
        return replace(cls.unknown(source), narrowed=frozenset({(source, root), (source, path)}))

    def has_read_only(self, root: str, path: str) -> bool:
        """Return whether the only untrusted text is the names in `root`, and the file `path`."""
        is_narrowed = self.outside - {SPEECH} <= {source for source, _ in self.narrowed}
        return is_narrowed and self.narrowed <= Label.of_folder(root, path).narrowed

    def __or__(self, other: Label) -> Label:
        narrowed = _narrowed(self, other) if self.narrowed or other.narrowed else self.narrowed
        is_covered = other.outside <= self.outside and other.private <= self.private
        if is_covered and narrowed == self.narrowed:
            return self
        outside = _joined(self.outside, other.outside)
        return Label(outside, _joined(self.private, other.private), narrowed=narrowed)


CLEAN: Final = Label()


def _narrowed(*labels: Label) -> frozenset[tuple[str, str]]:
    pairs = {pair for label in labels for pair in label.narrowed}
    paths = Counter(source for source, _ in pairs)
    whole = {source for source in paths if paths[source] > 2}  # the names, and one file
    for label in labels:
        whole |= label.outside - {source for source, _ in label.narrowed}
    return frozenset(pair for pair in pairs if pair[0] not in whole)


def _joined(old: frozenset[str], new: frozenset[str]) -> frozenset[str]:
    room = max(0, SOURCES_MAX - len(old - {OTHERS}))
    more = sorted(new - old - {OTHERS})
    has_others = len(more) > room or OTHERS in new
    return old.union(more[:room], [OTHERS] if has_others else [])


@dataclass(frozen=True, slots=True)
class LabelRules:
    """The [agents.labels] section: trusted and public sources, and calls exempt from approval."""

    #: Up to {SCOPES_MAX} [sources](../spec/labels.md#sources) that only you write to, such as
    #: `"files:/notes"`.
    trusted: tuple[str, ...] = ()
    #: As many sources without private data. Neither list may have a directory that an MCP server
    #: can write to.
    public: tuple[str, ...] = ()
    #: As many [rules](../spec/labels.md#allow-rules) for calls that skip label checks, such as
    #: `"POST https://hooks.example.org"`. `approvals always` writes them.
    allow: tuple[str, ...] = ()
    #: [Skip approval](../spec/labels.md#asking-less) for changes that you can undo, and for calls
    #: written from your words alone.
    ask_less: bool = field(default=False, metadata=HASHED_IF_SET)

    def __post_init__(self) -> None:
        for key in ("trusted", "public", "allow"):
            lines = getattr(self, key)
            if len(lines) > SCOPES_MAX:
                raise MalformedInput(f"more than {SCOPES_MAX} entries", key=key)
            for line in lines:
                if wanted := _expected_scope(line) if key == "allow" else _expected_source(line):
                    raise MalformedInput(f"expected {wanted}, not {line[:80]!r}", key=key)

    def vouched(self, label: Label) -> Label:
        """Remove the sources that the owner declared trusted or public from `label`."""
        narrowed = frozenset(pair for pair in label.narrowed if pair[0] not in self.trusted)
        outside = label.outside.difference(self.trusted)
        return Label(outside, label.private.difference(self.public), narrowed=narrowed)


def _expected_source(line: str) -> str:
    """Check an entry of `trusted` or `public` in [agents.labels], which names a data source.

    Return "" if it is valid, or else a description of the expected syntax.
    """
    if line.lower().startswith(("http://", "https://")):
        return _expected_origin(line)
    forms = "files:/FOLDER, https://HOST, mcp:SERVER, peer:NAME, client:NODE/NAME, journal:NAME"
    names = f"postgres:NAME, s3://BUCKET, {MEMORY}, {LOCATION}, {ATTACHMENT} or {HISTORY}"
    return "" if _SOURCE.fullmatch(line) else f"{forms}, {names}"


def _expected_scope(line: str) -> str:
    """Return "" if `line` is a valid allow rule, or else a description of the expected syntax."""
    method, _, place = line.partition(" ")
    if place.startswith("s3://"):
        return "" if _SCOPE.fullmatch(line) else "GET, PUT or DELETE, and s3://BUCKET without a key"
    if method in METHODS:
        wanted = _expected_origin(place.partition(" with ")[0])
        return wanted and f"{method} and {wanted}"
    if method == "call-tool":
        try:
            tool_lines.ToolLine.parse(line)
        except MalformedInput as malformed:
            return malformed.why
        return ""
    forms = (
        "METHOD https://HOST, call-tool SERVER/TOOL [to VALUE], use postgres:NAME [to *], "
        "METHOD s3://BUCKET, send NODE/AGENT"
    )
    return "" if _SCOPE.fullmatch(line) else f"{forms}, charge PAYEE by RAIL, or append [JOURNAL]"


def _expected_origin(text: str) -> str:
    try:
        origin = Url.parse(text).origin
    except MalformedInput:
        return "https://HOST"
    return "" if origin == text else f"only scheme and host, as in {origin}"


def believed(
    rules: LabelRules, node: str, agent: str, *, is_outside: bool, is_private: bool
) -> Label:
    """Return the data flow label of a message from `agent` on `node`.

    `is_outside` and `is_private` are that node's claims that the agent has read untrusted or
    private data. `is_private` is always believed, because a false claim only exposes the sender's
    own data. The message counts as untrusted whatever `is_outside` says, unless `node` is this node
    or is listed in `rules.trusted`.
    """
    is_trusted = node == "self" or f"peer:{node}" in rules.trusted
    source = f"agent:{node}/{agent}"
    return Label.of(source, is_outside=is_outside or not is_trusted, is_private=is_private)


class OfferPurpose(StrEnum):
    """What a clean prompt writes. Each value is also the name of the prompt's only tool."""

    RESEARCH = "research"
    REMEMBER = "remember"


@dataclass(frozen=True, slots=True)
class OfferedCall:
    """A call with all its arguments: a question for a web agent, or a fact to remember."""

    purpose: OfferPurpose
    text: str
    is_private: bool = False

    @property
    def arguments(self) -> dict[str, object]:
        """The call, as the arguments of the tool that makes it."""
        if self.purpose is OfferPurpose.RESEARCH:
            return {"question": self.text}
        return {"fact": self.text, "private": self.is_private}


class Reach(StrEnum):
    """How far a call's effects and data extend outside its task."""

    STAYS = "stays"  # stays in the node, or goes to a model that the owner configured
    LOOKS = "looks"  # visible to others, without side effects: a GET
    CHANGES = "changes"  # local side effects only: a tool without network access
    SENDS = "sends"  # everything else


class Asks(NamedTuple):
    """Whether a call needs approval after the task has read untrusted or private data."""

    after_outside: bool
    after_private: bool


ASKS: Final[Mapping[Reach, Asks]] = {
    Reach.STAYS: Asks(after_outside=False, after_private=False),
    Reach.LOOKS: Asks(after_outside=False, after_private=True),
    Reach.CHANGES: Asks(after_outside=True, after_private=False),
    Reach.SENDS: Asks(after_outside=True, after_private=True),
}


@dataclass(frozen=True, slots=True)
class Egress:
    """Where a host call sends data, which determines whether the call needs approval.

    Attributes:
        reach: Whether the call has side effects, and whether its data leaves the node.
        place: The destination, such as `https://example.org` or `mcp:mail`.
        scopes: The allow rules that would match the call. Approving with "always" adds the first.
        is_tool: Whether this is a tool call, whose recipients are among its arguments.
        is_reading: Whether the call is a GET or uses a read-only tool. Such a call may skip
            approval if the user typed its destination.
        values: Anything that may determine the destination: a URL and headers, or tool arguments.
        texts: The tool's free-text arguments, such as a message body.
        leaves: The tool's individual argument values, including text, each with its argument name.
        arguments_json: The tool's complete arguments.
        is_unlisted: Whether only the web rule allows the request, whose host no rule names.
        offer: The offer that would cover the call, if it is a kind of call that can be offered.
    """

    reach: Reach
    place: str = ""
    scopes: tuple[str, ...] = ()
    is_tool: bool = False
    is_reading: bool = False
    values: tuple[str, ...] = ()
    texts: tuple[str, ...] = ()
    leaves: tuple[destinations.ArgumentLeaf, ...] = ()
    arguments_json: str = ""
    is_unlisted: bool = False
    offer: OfferedCall | None = None

    @property
    def sole_value(self) -> str:
        """The sole value sent by a read-only call, or "" if it sends more or has side effects."""
        words = (*self.values, *self.texts)
        return words[0] if self.is_reading and len(words) == 1 else ""


NO_EXIT: Final = Egress(Reach.STAYS)


class Carrier(StrEnum):
    """The kinds of host call result that carry their own list of untrusted and private sources."""

    EVENT = "event"
    HISTORY = "history"
    REPLY = "reply"
    SUBTASK = "subtask"


@dataclass(frozen=True, slots=True)
class Flow:
    """What a host call reads and where it sends data, for data flow tracking.

    A label lists the untrusted and private sources that some data came from.

    Attributes:
        source: The result's label, before the owner's trusted and public sources are removed.
        exit: Where the call sends its arguments.
        reads: The name of the agent's data store that the call reads, or empty. The task inherits
            that store's label.
        writes: The name of the agent's data store that the call writes, or empty. That store
            inherits the task's label.
        carrier: The kind of result, if it has a label of its own: conversation history, a reply,
            an event or a subtask's result.
        on_failure: The label of an error, if it differs from `source`.
    """

    source: Label = CLEAN
    exit: Egress = NO_EXIT
    reads: str = ""
    writes: str = ""
    carrier: Carrier | None = None
    on_failure: Label | None = None


NO_FLOW: Final = Flow()


def objection(rules: LabelRules, label: Label, exit: Egress, typed: str = "") -> Objection | None:
    """Return why a call to the destination `exit` needs approval, or None.

    The decision depends on `label`, the untrusted and private sources that the task has read.

    `typed` is the text that the user wrote to this task.

    >>> get = Egress(Reach.LOOKS, "https://b.example", ("GET https://b.example",))
    >>> objection(LabelRules(), Label.from_outside("https://a.example"), get) is None
    True
    >>> objection(LabelRules(), Label(private=frozenset({"files:/notes"})), get).private
    ('files:/notes',)
    """
    asks = ASKS[exit.reach]
    outside = label.outside if exit.place == MEMORY else label.outside - {SPEECH}
    is_steered = asks.after_outside and bool(outside) and not _is_listed(rules, exit)
    private = label.private if asks.after_private else CLEAN.private
    if exit.reach is Reach.LOOKS:  # data may be sent back to the host that it came from
        private -= {exit.place}
    if not (is_steered or private) or _allows_private_data(rules, exit, typed):
        return None
    # Only a single user-typed value is exempt, because a combination could encode anything.
    if destinations.is_typed(exit.sole_value, typed):
        return None
    return Objection(
        outside=tuple(sorted(outside)),
        private=tuple(sorted(private)),
        is_steered=is_steered,
        place=exit.place,
        values=tuple(dict.fromkeys(exit.values)) if exit.is_tool else (),
        is_reading=exit.is_reading,
        has_link=destinations.has_untyped_link(exit.texts, typed),
    )


def is_allowed(rules: LabelRules, exit: Egress, typed: str = "") -> bool:
    """Return whether an [agents.labels] allow rule covers a call to the destination `exit`.

    `typed` is the text that the user wrote to the task.
    """
    return _is_listed(rules, exit) or _allows_private_data(rules, exit, typed)


def remedy(exit: Egress) -> str:
    """Return an error message suffix that explains how to exempt a call from approval.

    `exit` describes where the call sends data.
    """
    line = exit.scopes[0] + (f"{destinations.TO}DESTINATION" if exit.is_tool else "")
    return f"; to send it without approval, add {line!r} to [agents.labels] allow"


def _is_listed(rules: LabelRules, exit: Egress) -> bool:
    return any(scope in rules.allow for scope in exit.scopes)


def _allows_private_data(rules: LabelRules, exit: Egress, typed: str) -> bool:
    if not exit.is_tool:
        return _is_listed(rules, exit)
    listed = destinations.listed(rules.allow, exit.scopes[0])
    if destinations.covers(listed, values=exit.values, texts=exit.texts, typed=typed):
        return True
    has_network = exit.reach is not Reach.CHANGES
    scope = exit.scopes[0]
    if tool_lines.covers(rules.allow, scope, exit.leaves, typed=typed, has_network=has_network):
        return True
    if not exit.arguments_json:
        return False
    arguments = json.loads(exit.arguments_json)
    if not has_network and destinations.covers_offline(listed, arguments, typed):
        return True
    return tool_lines.covers_bound(
        rules.allow, scope, arguments, exit.leaves, typed=typed, has_network=has_network
    )
