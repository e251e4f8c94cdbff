"""Store the approved (*pinned*) definition of each MCP tool.

A tool can only be called while its server's definition matches the pin. Pins are created on first
use: for all allowed tools when a server is first seen, and later for any tool that the
configuration names explicitly. Any other new or changed tool needs the owner's approval.

A confirmation that a tool is read-only also applies to just one definition.
"""

import hashlib
import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import KW_ONLY, dataclass, replace
from types import MappingProxyType
from typing import Any

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.features.mcp.operations import McpToolInfo
from sandbox.agent_spec import TOOL_NAME, McpServerSpec
from sandbox.audit import AuditEvent, AuditRecord
from sandbox.ports import AuditPort
from sync.storage.database import Database

TOOLS_MAX = 512  # per server; additional tools are ignored
DEFINITION_BYTES_MAX = 64 * 1024
# The fields that are shown to guests, so the ones that are pinned. Icons and `_meta` are not.
_FIELDS = ("name", "title", "description", "inputSchema", "outputSchema", "annotations")
_SEPARATORS = str.maketrans("-./", "___")
# Characters that look alike in many fonts. Case is folded afterward.
_LOOK_ALIKES = str.maketrans("I1O0-./", "llOO___")
_NO_FIRST_USE = ""  # in place of a tool's name, in the row that `end_first_use` writes
TABLES = (
    """
CREATE TABLE IF NOT EXISTS mcp_pins (
    agent TEXT NOT NULL,
    server TEXT NOT NULL,
    tool TEXT NOT NULL,
    pinned TEXT,           -- the definition that was approved; NULL: none ever was
    offered TEXT,          -- what the server says now, where that is something else
    at_ms INTEGER NOT NULL,
    PRIMARY KEY (agent, server, tool)
) STRICT
""",
    """
CREATE TABLE IF NOT EXISTS mcp_reads (
    agent TEXT NOT NULL,
    server TEXT NOT NULL,
    tool TEXT NOT NULL,
    definition TEXT NOT NULL,  -- of which the owner has confirmed that it only reads
    PRIMARY KEY (agent, server, tool)
) STRICT
""",
)


def end_first_use(database: Database, agent: str, server: str) -> None:
    """Stop approving a server's tools automatically, because their pins may have been lost."""
    sql = "INSERT OR IGNORE INTO mcp_pins VALUES (?, ?, ?, NULL, NULL, 0)"
    database.execute(sql, (agent, server, _NO_FIRST_USE))


def hints_destruction(annotations: object) -> bool:
    """Return whether a tool's `annotations` make it destructive, with MCP's defaults for the rest.

    Those defaults would also cover a tool without any annotations, but most servers have none, so
    such a tool is rated by its arguments alone.

    >>> [hints_destruction({"readOnlyHint": hint}) for hint in (True, False, None)]
    [False, True, False]
    >>> hints_destruction({"title": "Add"}), hints_destruction({"destructiveHint": False})
    (True, False)
    """
    if not isinstance(annotations, dict) or all(hint is None for hint in annotations.values()):
        return False
    if isinstance(declared := annotations.get("destructiveHint"), bool):
        return declared
    return annotations.get("readOnlyHint") is not True


@dataclass(frozen=True, slots=True)
class Definition:
    """A tool's untrusted definition, as canonical JSON.

    The owner approves the hash of `text`. It covers the name, description and schemas, because a
    model reads all of them and any could carry a prompt injection.
    """

    name: str
    text: str

    @property
    def pin(self) -> bytes:
        return pin_of(self.text)

    def to_json(self) -> Any:
        return json.loads(self.text)


@dataclass(frozen=True, slots=True)
class Listing:
    """An MCP server's tool list: the valid tools, and why each invalid one was refused."""

    tools: Mapping[str, Definition]
    refused: Mapping[str, str]


def pin_of(text: str) -> bytes:
    return hashlib.sha256(b"akshi-mesh/mcp-tool/1\0" + text.encode()).digest()


def property_names(schema: object) -> frozenset[str]:
    """Return a JSON schema's property names, including those under allOf, anyOf and oneOf.

    >>> sorted(property_names({"properties": {"to": {}}, "oneOf": [{"properties": {"cc": {}}}]}))
    ['cc', 'to']
    """
    if not isinstance(schema, dict):
        return frozenset()
    lists = (schema.get(key) for key in ("allOf", "anyOf", "oneOf"))
    parts = [schema, *(part for listed in lists if isinstance(listed, list) for part in listed)]
    tables = (part.get("properties") for part in parts if isinstance(part, dict))
    return frozenset(name for table in tables if isinstance(table, dict) for name in table)


def read_listing(
    tools: Iterable[Mapping[str, Any]],
    broken: Mapping[str, str] = MappingProxyType({}),
    *,
    cleaned: Callable[[str], str] = str,
) -> Listing:
    """Validate a server's tool list. `broken` maps already rejected tools to the reason.

    A tool is refused if its name violates the specification. If several names are identical or look
    alike, all of those tools are refused.

    `cleaned` redacts secrets, because the result is stored, displayed and pinned.
    """
    found: dict[str, Definition] = {}
    refused = {cleaned(name): why for name, why in broken.items()}
    seen: dict[str, list[str]] = {}
    for known in filter(TOOL_NAME.fullmatch, broken):
        for key in _keys(known):
            seen.setdefault(key, []).append(known)
    for number, tool in enumerate(tools):
        name = tool.get("name")
        if not isinstance(name, str):
            continue
        if number == TOOLS_MAX:
            refused[name[:128]] = (
                f"more than {TOOLS_MAX} tools: this one and all later ones are ignored"
            )
            break
        if not TOOL_NAME.fullmatch(name):
            refused[cleaned(name)[:128]] = "invalid tool name"
            continue
        for key in _keys(name):
            seen.setdefault(key, []).append(name)
        definition = _definition(name, tool, cleaned)
        if definition is None:
            refused[name] = (
                f"its definition is over {DEFINITION_BYTES_MAX} bytes, or is not valid JSON"
            )
        else:
            found[name] = definition
    for names in seen.values():
        if len(names) > 1:
            for name in names:
                found.pop(name, None)
                refused[name] = "another tool of this server has the same or a similar name"
    return Listing(found, refused)


def _definition(
    name: str, tool: Mapping[str, Any], cleaned: Callable[[str], str]
) -> Definition | None:
    kept = {field: tool[field] for field in _FIELDS if tool.get(field) is not None}
    try:
        text = json.dumps(
            kept, ensure_ascii=False, sort_keys=True, separators=(",", ":"), allow_nan=False
        )
        too_long = len(text.encode()) > DEFINITION_BYTES_MAX
    except ValueError:  # a lone surrogate, NaN or infinity
        return None
    return None if too_long else Definition(name, cleaned(text))


def _keys(name: str) -> set[str]:
    """Return normalized forms of `name`, for detecting names that could be confused."""
    return {
        "letters " + name.casefold().translate(_SEPARATORS),
        "shapes " + name.translate(_LOOK_ALIKES).casefold(),
    }


@dataclass(frozen=True, slots=True)
class Pinned:
    """A tool's approved definition, and the server's current one if that differs."""

    agent: str
    server: str
    tool: str
    pinned: str | None
    offered: str | None
    at_ms: int
    reads: bool = False  # the owner confirmed that the pinned definition is read-only

    @property
    def info(self) -> McpToolInfo:
        shown = self.offered if self.offered is not None else self.pinned
        return McpToolInfo(
            self.agent,
            self.server,
            self.tool,
            "approved" if self.offered is None else "new" if self.pinned is None else "changed",
            approved=self.pinned,
            offered=self.offered,
            pin=pin_of(shown or ""),
            at_ms=self.at_ms,
            reads=self.reads,
        )

    @property
    def problem(self) -> str | None:
        """Return the reason why the tool may not be called, or None."""
        if self.offered is None:
            return None
        what = "is new" if self.pinned is None else "has changed since it was approved"
        return (
            f"tool {self.tool} of {self.server} {what}: "
            f"akshi-node mcp approve {self.agent}/{self.server} {self.tool}"
        )


@dataclass(eq=False, repr=False)
class Pins:
    """Stores the approved ("pinned") definition of each MCP tool. Changes are audited."""

    database: Database
    audit: AuditPort
    _: KW_ONLY
    me: str
    wall_ms: Callable[[], int]

    def __post_init__(self) -> None:
        self.database.create(TABLES)

    def judge(
        self, agent: str, spec: McpServerSpec, listing: Listing
    ) -> tuple[dict[str, Definition], dict[str, str]]:
        """Compare an MCP server's tools with their approved definitions, and store any changes.

        Return the tools that the agent may call, and the reason why each other tool is refused. A
        tool is approved automatically in the server's first listing, or when it first appears if
        the configuration names it.

        Raises:
            AuditUnavailable, StoreError: nothing was approved, and no tool may be called.
        """
        usable: dict[str, Definition] = {}
        refused = {n: why for n, why in listing.refused.items() if spec.allows(n)}
        with self.database.transaction(fsync=True):
            known = {row.tool: row for row in self.rows(agent, spec.name)}
            is_first_sight = not known
            has_lost_pins = self.database.value(
                "SELECT 1 FROM mcp_pins WHERE agent = ? AND server = ? AND tool = ?",
                (agent, spec.name, _NO_FIRST_USE),
            )
            for name, definition in sorted(listing.tools.items()):
                if not spec.allows(name):
                    continue
                row = known.get(name)
                is_first_use = is_first_sight or (spec.lists_exactly(name) and row is None)
                may_pin = is_first_use and not has_lost_pins
                if may_pin or (row is not None and row.pinned == definition.text):
                    self._settle(agent, spec.name, definition, is_new=row is None)
                    usable[name] = definition
                    continue
                offered = Pinned(
                    agent,
                    spec.name,
                    name,
                    row.pinned if row else None,
                    definition.text,
                    self.wall_ms(),
                )
                refused[name] = offered.problem or ""
                if row is None or row.offered != definition.text:
                    self._write(offered, "offered", definition.pin)
            self._forget(row for row in known.values() if row.tool not in listing.tools)
        return usable, refused

    def approve(self, agent: str, server: str, tool: str, pin: bytes) -> Pinned:
        """Approve a tool's current definition if it still has the hash `pin` that was reviewed.

        Raises:
            NotFound: the server has never listed this tool.
            Denied: the tool is already approved, or has changed again.
        """
        with self.database.transaction(fsync=True):
            row = self.row(agent, server, tool)
            why = "it has not changed since it was approved" if row.offered is None else ""
            if row.offered is not None and pin_of(row.offered) != pin:
                why = "it has changed again; read the new definition"
            if why:
                raise Denied(
                    f"tool {tool[:128]} of {server[:80]} was not approved: {why}",
                    hint="akshi-node mcp show AGENT/SERVER TOOL",
                )
            pinned = Pinned(agent, server, tool, row.offered, None, self.wall_ms())
            self._write(pinned, "approved", pin)
        return pinned

    def replace_all(
        self, agent: str, server: str, definitions: Iterable[str], *, reads: Iterable[str]
    ) -> None:
        """Replace an MCP server's approved tools with `definitions`; mark `reads` as read-only.

        Raises:
            BadRequest: a definition is invalid, or `reads` lists an unknown tool.
        """
        try:
            tools = read_listing(map(json.loads, definitions)).tools
            pins = {tool: tools[tool].pin for tool in reads}
        except (ValueError, AttributeError, KeyError, RecursionError) as failure:
            raise BadRequest(
                "expected tool definitions in JSON, and only their names in `reads` (the list of "
                "read-only tools)"
            ) from failure
        with self.database.transaction(fsync=True):
            key = (agent, server)
            self.database.execute("DELETE FROM mcp_pins WHERE agent = ? AND server = ?", key)
            self.database.execute("DELETE FROM mcp_reads WHERE agent = ? AND server = ?", key)
            for definition in tools.values():
                self._settle(agent, server, definition, is_new=True)
            self.confirm_reads(agent, server, pins)

    def confirm_reads(self, agent: str, server: str, pins: Mapping[str, bytes]) -> None:
        """Replace the set of an MCP server's tools that the owner has confirmed as read-only.

        `pins` maps each tool's name to the hash of the definition that the owner reviewed.

        Raises:
            NotFound, Denied: a tool is unknown, or its approved definition does not have that hash.
        """
        with self.database.transaction(fsync=True):
            known = {row.tool: row for row in self.rows(agent, server)}
            self.database.execute(
                "DELETE FROM mcp_reads WHERE agent = ? AND server = ?", (agent, server)
            )
            for row in known.values():
                if row.reads and row.tool not in pins:
                    self._write(replace(row, at_ms=self.wall_ms()), "writes", row.info.pin)
            for tool, pin in pins.items():
                row = known.get(tool) or self.row(agent, server, tool)
                if row.pinned is None or pin_of(row.pinned) != pin:
                    raise Denied(
                        row.problem or f"tool {tool} of {server} has changed; review it again"
                    )
                self._write(replace(row, at_ms=self.wall_ms()), "reads", pin)
                self.database.execute(
                    "INSERT INTO mcp_reads VALUES (?, ?, ?, ?)", (agent, server, tool, row.pinned)
                )

    def is_reading(self, agent: str, server: str, tool: str) -> bool:
        """Return whether the owner confirmed that the tool's approved definition is read-only."""
        return bool(
            self.database.value(
                "SELECT pinned = definition FROM mcp_pins JOIN mcp_reads"
                " USING (agent, server, tool) WHERE agent = ? AND server = ? AND tool = ?",
                (agent, server, tool),
            )
        )

    def is_destructive(self, agent: str, server: str, tool: str) -> bool:
        """Return whether the annotations of the tool's approved definition make it destructive."""
        return hints_destruction(self._approved(agent, server, tool).get("annotations"))

    def argument_names(self, agent: str, server: str, tool: str) -> frozenset[str] | None:
        """Return the argument names in a tool's approved schema, or None if it is not approved."""
        definition = self._approved(agent, server, tool)
        return property_names(definition.get("inputSchema")) if definition else None

    def _approved(self, agent: str, server: str, tool: str) -> dict[str, Any]:
        """Return a tool's approved definition, or {} if it has none."""
        sql = "SELECT pinned FROM mcp_pins WHERE agent = ? AND server = ? AND tool = ?"
        pinned = self.database.value(sql, (agent, server, tool))
        definition: dict[str, Any] = json.loads(pinned or "{}")
        return definition

    def row(self, agent: str, server: str, tool: str) -> Pinned:
        """Return the stored approval record of one MCP tool, or raise NotFound."""
        for row in self.rows(agent, server):
            if row.tool == tool:
                return row
        raise NotFound(
            f"{server[:80]} has not listed a tool {tool[:128]!r}", hint="akshi-node mcp list"
        )

    def rows(self, agent: str | None = None, server: str | None = None) -> list[Pinned]:
        """Return the approval records of MCP tools, sorted by name.

        `agent` and `server` filter the records, if given.
        """
        found = self.database.rows(
            "SELECT agent, server, tool, pinned, offered, at_ms, pinned = definition"
            " FROM mcp_pins LEFT JOIN mcp_reads USING (agent, server, tool)"
            " WHERE (?1 IS NULL OR agent = ?1) AND (?2 IS NULL OR server = ?2) AND tool != ?3"
            " ORDER BY agent, server, tool",
            (agent, server, _NO_FIRST_USE),
        )
        return [replace(Pinned(*row[:-1]), reads=bool(row[-1])) for row in found]

    def _settle(self, agent: str, server: str, definition: Definition, *, is_new: bool) -> None:
        """Record that the server currently offers an approved `definition` of a tool.

        If `is_new`, the definition is stored as approved. Otherwise it was approved earlier, and
        any pending change to the tool is cleared.
        """
        if is_new:
            row = Pinned(agent, server, definition.name, definition.text, None, self.wall_ms())
            self._write(row, "pinned", definition.pin)
            return
        self.database.execute(
            "UPDATE mcp_pins SET offered = NULL WHERE agent = ? AND server = ? AND tool = ?"
            " AND offered IS NOT NULL",
            (agent, server, definition.name),
        )

    def _forget(self, gone: Iterable[Pinned]) -> None:
        """Delete tools that were never approved and that the server no longer offers."""
        for row in gone:
            if row.pinned is None:
                self.database.execute(
                    "DELETE FROM mcp_pins WHERE agent = ? AND server = ? AND tool = ?",
                    (row.agent, row.server, row.tool),
                )

    def _write(self, row: Pinned, code: str, pin: bytes) -> None:
        self.audit.record(
            AuditRecord(
                at_ms=row.at_ms,
                event=AuditEvent.TRUST,
                agent=row.agent,
                originator=self.me,
                task_id=b"",
                number=-1,
                function="mcp.call-tool",
                code=code,
                detail=f"{row.server}/{row.tool}",
                request_hash=pin,
            )
        )
        self.database.execute(
            "INSERT INTO mcp_pins (agent, server, tool, pinned, offered, at_ms)"
            " VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT (agent, server, tool) DO UPDATE SET"
            " pinned = excluded.pinned, offered = excluded.offered, at_ms = excluded.at_ms",
            (row.agent, row.server, row.tool, row.pinned, row.offered, row.at_ms),
        )
