"""The `mcp` capability: list and call the tools of MCP servers.

Arguments are parsed strictly so that none can evade the risk table. Each has one canonical path,
and keys that differ only in case or Unicode form are rejected.
"""

import json
import re
import unicodedata
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, Protocol, Self

from identity.trust import Capability
from sandbox.agent_spec import SERVER_NAME, TOOL_NAME, AgentSpec, McpServerSpec
from sandbox.capabilities.base import (
    Allow,
    CallContext,
    CallPreview,
    Declaration,
    Deny,
    Effect,
    HostCall,
    NodeState,
    no_flow,
    require_port,
)
from sandbox.errors import ActFailed, Fault, FaultCode, MalformedInput
from sandbox.formats import guest_json
from sandbox.rules import destinations
from sandbox.rules.approvals import StandInField
from sandbox.rules.endpoint import WEB
from sandbox.rules.labels import Egress, Flow, Label, Reach
from sandbox.rules.permissions import Use

if TYPE_CHECKING:
    from sandbox.ports import Ports, StopCheck


_PLAIN_KEY = re.compile(r"[a-z0-9_-]+")
READS: Final = "mcp.reads"  # the risk field for tools that the owner confirmed as read-only
DESTRUCTIVE: Final = "mcp.destructive"  # the risk field for tools that are annotated as such
FIELDS_MAX = 1_024  # paths in one call
FIELD_CHARS_MAX = 512
KEY_CHARS_MAX = 128
FOLDED_CHARS_MAX = 4_096  # total length of non-ASCII keys per call
ALL_SERVERS: Final = "*"  # makes `list-tools` return the agent's server names


@dataclass(frozen=True, slots=True)
class CallTool:
    """A parsed MCP tool call.

    Attributes:
        arguments_json: The arguments as compact JSON, exactly as they are sent.
        fields: The sorted paths of all values; see `fields_of`.
    """

    server: str
    tool: str
    arguments_json: str
    fields: tuple[str, ...]


def read_call_tool(server: str, tool: str, arguments: object) -> CallTool:
    """Parse and validate a guest's tool call.

    Raises:
        MalformedInput: A name is invalid, or the arguments are not an object with distinct keys.
    """
    _named("server", server, SERVER_NAME)
    _named("tool", tool, TOOL_NAME)
    if not isinstance(arguments, dict):
        raise MalformedInput("tool arguments must be a JSON object")
    return CallTool(server, tool, guest_json.write(arguments), fields_of(arguments))


def fields_of(arguments: dict[str, object]) -> tuple[str, ...]:
    """Return the paths of all values in `arguments`, sorted and without duplicates.

    A path consists of lower-case keys, joined by dots; `[]` stands for all items of an array. Keys
    with special characters are quoted, so that no key looks like two. Empty objects and arrays have
    paths, too.

    >>> fields_of({"To": [{"name": "x"}, {"name": "y"}], "a.b": 1})
    ('"a.b"', 'to[].name')

    Raises:
        MalformedInput: two keys of one object are the same when folded, or there are more
            paths than FIELDS_MAX or longer ones than FIELD_CHARS_MAX.
    """
    found: set[str] = set()
    names = _Names()
    waiting: list[tuple[str, object]] = [("", arguments)]
    while waiting:
        path, value = waiting.pop()
        if len(path) > FIELD_CHARS_MAX:
            raise MalformedInput("a tool argument's key path (its nested keys, joined) is too long")
        if isinstance(value, dict) and value:
            prefix = f"{path}." if path else ""
            waiting += [(prefix + name, below) for name, below in names.of(value)]
        elif isinstance(value, list) and value:
            place = f"{path}[]"
            waiting += [(place, below) for below in value]
        elif path:
            found.add(path)
        if len(found) > FIELDS_MAX:
            raise MalformedInput(f"the tool call has more than {FIELDS_MAX} different arguments")
    return tuple(sorted(found))


class _Names:
    """Normalizes the argument keys of one MCP tool call, with a cache and a total cost limit.

    Unicode normalization is expensive: one character can become 18, and combining marks are sorted.
    """

    def __init__(self) -> None:
        self._known: dict[str, str] = {}
        self._chars_left = FOLDED_CHARS_MAX

    def of(self, table: dict[str, object]) -> list[tuple[str, object]]:
        """Return the (key, value) pairs of `table` with normalized keys."""
        named: dict[str, object] = {}
        for key, value in table.items():
            name = self._known.get(key) or self._name(key)
            if name in named:
                why = "two argument keys differ only in case or Unicode form"
                raise MalformedInput(why)
            named[name] = value
        return list(named.items())

    def _name(self, key: str) -> str:
        if _PLAIN_KEY.fullmatch(key):
            return key
        if len(key) > KEY_CHARS_MAX:
            raise MalformedInput(f"an argument key is longer than {KEY_CHARS_MAX} characters")
        if not key.isascii():
            self._chars_left -= len(key)
            if self._chars_left < 0:
                why = (
                    f"the tool arguments have more than {FOLDED_CHARS_MAX} characters in keys "
                    "that are not ASCII"
                )
                raise MalformedInput(why)
        folded = fold(key)
        name = folded if _PLAIN_KEY.fullmatch(folded) else guest_json.write(folded)
        self._known[key] = name
        return name


def fold(text: str) -> str:
    """Normalize `text` to remove differences in case, width and invisible characters."""
    plain = unicodedata.normalize("NFKC", unicodedata.normalize("NFKC", text).casefold())
    return "".join(c for c in plain if unicodedata.category(c) not in ("Cc", "Cf")).strip()


def _named(what: str, name: str, form: re.Pattern[str]) -> str:
    if not form.fullmatch(name):
        raise MalformedInput(f"{name[:80]!r} is not a valid {what} name")
    return name


# Matches one plain or quoted key in a path from `fields_of`.
_KEY: Final = re.compile(r'"(?:[^"\\]|\\.)*"?|[^."\[\]]+')


class ToolPort(Protocol):
    """The interface to agents' MCP servers."""

    async def list_tools(self, agent: str, server_name: str, *, stop_reason: StopCheck) -> str:
        """Return the tools that an agent may call, as JSON."""

    async def call_tool(self, agent: str, request: CallTool, *, stop_reason: StopCheck) -> str:
        """Call a tool and return its result as JSON."""

    async def pin_tools(self, agent: str, server: str, *, stop_reason: StopCheck) -> None:
        """Connect to an MCP server, and pin (record) its tool definitions if they are new."""

    def pin_problem(self, agent: str, request: CallTool) -> str | None:
        """Return the known reason why an MCP tool may not be called, or None.

        For example, its definition may have changed since it was approved.
        """

    def is_reading(self, agent: str, request: CallTool) -> bool:
        """Return whether the owner confirmed the tool's recorded definition as read-only."""

    def is_destructive(self, agent: str, request: CallTool) -> bool:
        """Return whether the annotations of the tool's recorded definition make it destructive."""

    def argument_names(self, agent: str, request: CallTool) -> Collection[str] | None:
        """Return the argument names in the tool's recorded schema, or None if there is none yet."""


@dataclass(frozen=True, slots=True)
class ShowTools(HostCall):
    """Return the tools that an agent may call, as JSON."""

    name = "mcp.list-tools"
    past_tense = "listed the tools of"
    capability = Capability.MCP
    effect = Effect.READ
    flow = no_flow  # tool descriptions are pinned, so they do not taint the task

    server: str

    @classmethod
    def read(cls, server: str) -> Self:
        return cls(server if server == ALL_SERVERS else _named("server", server, SERVER_NAME))

    @property
    def target(self) -> str:
        return self.server

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:  # noqa: ARG002 - interface
        if self.server == ALL_SERVERS:
            return Allow(ALL_SERVERS)
        return _decide(agent, self.server, None)

    def use(self, target: str, state: NodeState) -> Use:
        if self.server == ALL_SERVERS:
            return Use(Capability.MCP, is_any=True)
        return HostCall.use(self, target, state)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - interface
        async def list_tools() -> str:
            return await _tools(context).list_tools(
                context.task.agent, self.server, stop_reason=context.stop_reason
            )

        return await context.waited(list_tools())


@dataclass(frozen=True, slots=True)
class UseTool(HostCall):
    """Call a tool and return its result as JSON."""

    name = "mcp.call-tool"
    past_tense = "used the tool"
    capability = Capability.MCP
    effect = Effect.OUTSIDE

    asked: CallTool

    @classmethod
    def read(cls, server: str, tool: str, arguments: object) -> Self:
        return cls(read_call_tool(server, tool, arguments))

    @property
    def target(self) -> str:
        return f"{self.asked.server}/{self.asked.tool}"

    @property
    def risk_fields(self) -> tuple[str, ...]:
        """The keys used to look up this call's risk tier in the `[risk]` table.

        There is one for the tool, and one for each argument name, however deeply it is nested.
        """
        keys = {key for path in self.asked.fields for key in _KEY.findall(path)}
        return (self._tool_field, *sorted(f"mcp.arguments.{key}" for key in keys))

    @property
    def _tool_field(self) -> str:
        return f"mcp.tool.{self.target}"

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:  # noqa: ARG002 - interface
        return _decide(agent, self.asked.server, self.asked.tool)

    def preview(self, agent: str, ports: Ports) -> CallPreview:
        if ports.tools is None:
            return CallPreview()
        if problem := ports.tools.pin_problem(agent, self.asked):
            return CallPreview(problem=Fault(FaultCode.NOT_ALLOWED, problem))
        fields: list[str] = [READS] if ports.tools.is_reading(agent, self.asked) else []
        if ports.tools.is_destructive(agent, self.asked):
            fields.append(StandInField(DESTRUCTIVE, replaced=self._tool_field))
        is_recorded = ports.tools.argument_names(agent, self.asked) is not None
        return CallPreview(fields=tuple(fields), is_provisional=not is_recorded)

    def asks(self, agent: AgentSpec, state: NodeState) -> bool | None:
        ask = next(spec.ask for spec in agent.mcp_servers if spec.name == self.asked.server)
        return None if ask == "risk" else ask == "always" or READS not in state.fields

    def is_waived_by_labels(self, agent: AgentSpec) -> bool:
        return any(
            server.name == self.asked.server and server.ask == "writes"
            for server in agent.mcp_servers
        )

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:
        server = next((spec for spec in agent.mcp_servers if spec.name == self.asked.server), None)
        tools = context.ports.tools
        is_reading = tools is not None and tools.is_reading(agent.name, self.asked)
        names = tools.argument_names(agent.name, self.asked) if tools else ()
        flow = self.flow_of(server, is_reading=is_reading, names=names)
        # Untrusted text can already make such an agent GET any page. Others keep the stricter rule.
        is_like_get = WEB in agent.endpoints
        if is_like_get and server and server.world == "web" and flow.exit.is_reading:
            return replace(flow, exit=replace(flow.exit, reach=Reach.LOOKS))
        return flow

    def flow_of(
        self, server: McpServerSpec | None, *, is_reading: bool, names: Collection[str] | None
    ) -> Flow:
        """Return what this MCP tool call reads and where it sends data.

        Args:
            server: The server's configuration, or None if the server has been removed.
            is_reading: Whether the tool is read-only.
            names: The argument names in the tool's schema, or None if no schema is recorded yet.
        """
        name = f"mcp:{self.asked.server}"
        # For an unknown server, assume the worst case: private data and network access.
        world = server.world if server else "both"
        source = Label.of(name, is_outside=True, is_private=world != "web")
        has_network = server is None or server.network or server.url is not None
        if is_reading and (world == "own" or not has_network):
            return Flow(source, reads=name)
        leaves = destinations.leaves_of(json.loads(self.asked.arguments_json), names)
        values, texts = destinations.values_and_texts(leaves)
        exit = Egress(
            Reach.SENDS if has_network else Reach.CHANGES,
            f"mcp:{self.target}",
            (self.scope(self.target),),
            is_tool=True,
            is_reading=is_reading,
            values=values,
            texts=texts,
            leaves=leaves,
            arguments_json=self.asked.arguments_json,
        )
        return Flow(source, exit, reads=name, writes="" if is_reading else name)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - interface
        async def call_tool() -> str:
            return await _tools(context).call_tool(
                context.task.agent, self.asked, stop_reason=context.stop_reason
            )

        return await context.waited(call_tool(), leaves=True)

    async def prepare(self, context: CallContext) -> None:
        """Fetch and record the MCP tool's definition before the call is authorized.

        It tells whether the tool is destructive. It is also needed to detect undeclared argument
        names, in which an agent could hide private data.
        """
        tools = _tools(context)
        agent = context.task.agent
        await context.waited(
            tools.pin_tools(agent, self.asked.server, stop_reason=context.stop_reason)
        )
        # The server could add a missing tool before the call, which would then run unrated.
        if tools.argument_names(agent, self.asked) is None:
            missing = f"{self.asked.server} has no tool {self.asked.tool}"
            raise ActFailed(FaultCode.NOT_ALLOWED, tools.pin_problem(agent, self.asked) or missing)


def _decide(agent: AgentSpec, server: str, tool: str | None) -> Allow | Deny:
    for spec in agent.mcp_servers:
        if spec.name == server:
            if tool is None or spec.allows(tool):
                return Allow(server if tool is None else f"{server}/{tool}")
            return Deny(
                FaultCode.NOT_ALLOWED,
                f"{tool} is not in the tools that agent {agent.name} may call on MCP server "
                f"{server}",
            )
    return Deny(FaultCode.NOT_ALLOWED, f"agent {agent.name} has no MCP server {server}")


def _tools(context: CallContext) -> ToolPort:
    return require_port(context.ports.tools, "MCP servers are not available on this node")


# Every key in an argument's path is rated, ignoring case. Keys not listed here are high risk.
_PLAIN_ARGUMENTS: Final = (
    "a b cursor date depth encoding fields format from id ids input key keyword keywords lang "
    "language latitude limit locale location longitude max max_results n name number offset order "
    "page page_size pattern q query question since sort text timezone topic units until uri url "
    "value values x y"
)


def covers(agent: AgentSpec) -> Sequence[str]:
    """Return the tools that the agent may call."""
    tools = [f"{server.name}/{tool}" for server in agent.mcp_servers for tool in server.tools]
    return tools or ("nothing: no [[agents.mcp_servers]] with tools",)


DECLARATION: Final = Declaration(
    title="Tools",
    purpose="use a tool",
    functions=(ShowTools, UseTool),
    risks={
        "list-tools": "low",
        "reads": "low",
        "destructive": "high",
        "tool": {"*": "medium"},  # override a single tool with tool."SERVER/TOOL"
        "arguments": dict.fromkeys(_PLAIN_ARGUMENTS.split(), "low"),
    },
    covers=covers,
)
