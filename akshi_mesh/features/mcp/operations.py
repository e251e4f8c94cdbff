"""Operations to add, remove and inspect MCP servers, and to approve their tool definitions.

All text that comes from a server is untrusted.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Literal

from akshi_mesh.api.errors import BadRequest, Unavailable
from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import Done
from sandbox.errors import ActFailed, RequestFailed

if TYPE_CHECKING:
    from akshi_mesh.features.mcp.service import McpService

PATIENT_S = 90.0  # a server may take a while to start and to answer
INSTALL_S = 2_000.0  # two installer steps and a test run


@dataclass(frozen=True, slots=True)
class McpServerInfo:
    """The status of one of an agent's MCP servers.

    Attributes:
        where: the server's URL or executable.
        state: `down` means that the server is idle, and starts at its next use.
        trouble: why the server cannot start or its last request failed, or empty.
        approved: the number of approved tools.
        waiting: the number of new or changed tools that need approval.
    """

    agent: str
    server: str
    where: str
    state: Literal["up", "down", "failed"]
    trouble: str
    approved: int
    waiting: int


@dataclass(frozen=True, slots=True)
class McpToolInfo:
    """A tool that a server has listed, with its definitions as JSON strings.

    Attributes:
        approved: the definition that the agent may call.
        offered: the server's current definition, if it differs from the approved one.
        pin: the hash of the definition that an approval would apply to.
        reads: whether the owner confirmed that the approved definition is read-only.
    """

    agent: str
    server: str
    tool: str
    state: Literal["approved", "changed", "new"]
    approved: str | None
    offered: str | None
    pin: bytes
    at_ms: int
    reads: bool = False


@dataclass(frozen=True, slots=True)
class OAuthClient:
    """The non-secret part of an OAuth login: the client's registration with an issuer.

    Attributes:
        auth_method: how the client authenticates at `token_endpoint` (RFC 7591).
        scope: the granted scopes, separated by spaces.
        renews: whether the issuer provided a refresh token.
    """

    server_url: str
    issuer: str
    token_endpoint: str
    client_id: str
    auth_method: str
    resource: str
    scope: str
    renews: bool


@dataclass(frozen=True, slots=True)
class OAuthTokens:
    """The secrets of an OAuth login. Any that the issuer did not provide are empty."""

    access_token: str = field(repr=False)
    refresh_token: str = field(default="", repr=False)
    client_secret: str = field(default="", repr=False)
    expires_in_s: float | None = None


@dataclass(frozen=True, slots=True)
class TrialHeader:
    """An HTTP header with a credential, for the test run of a remote MCP server.

    Attributes:
        secret: the name under which the vault will store the credential.
        header: the header's name.
        format: the template for the header's value, such as "Bearer {}".
        value: the credential.
    """

    secret: str
    header: str
    format: str
    value: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class ServerTrial:
    """The result of test-running an MCP server.

    Attributes:
        tools: the JSON definition of each accepted tool, by name.
        refused: the reason why each other tool was refused, by name.
        why: the error message if the run failed, otherwise empty.
    """

    tools: dict[str, str]
    refused: dict[str, str]
    why: str = ""
    needs_login: bool = False  # the failure was HTTP status 401


@dataclass(frozen=True, slots=True)
class IssuerAnswer:
    """The HTTP response to one OAuth request."""

    status: int
    headers: list[tuple[str, str]]
    body: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class LoginTarget:
    """The server to sign in to.

    Attributes:
        issuer: the configured `oauth_issuer`, or empty.
        challenge_status: 401 or 403 if the server rejected a request since the last login, or 0.
        challenge: the WWW-Authenticate header of that response.
        client: the client of the last login, if any.
    """

    url: str
    issuer: str
    challenge_status: int
    challenge: str
    client: OAuthClient | None


@dataclass(frozen=True, slots=True)
class AddedServer:
    """The result of adding an MCP server to the configuration file `file`.

    `is_tried` is False if the server could not be test-run because it requires a login.
    """

    agent: str
    server: str
    file: str
    tools: list[McpToolInfo]
    is_tried: bool
    notes: tuple[str, ...]


def hints_reading(definition: str) -> bool:
    """Return whether a tool definition is annotated as read-only and not destructive."""
    hints = json.loads(definition).get("annotations")
    is_read_only = isinstance(hints, dict) and hints.get("readOnlyHint") is True
    return is_read_only and hints.get("destructiveHint") is not True


operations = Operations("mcp")


@operations.reads()
async def list_(mcp: McpService) -> list[McpServerInfo]:
    """List all MCP servers, their state, and tools to approve.

    Example: akshi-node mcp list
    """
    rows = mcp.pins.rows()
    infos = []
    for server in mcp.all():
        own = [row for row in rows if (row.agent, row.server) == (server.agent, server.spec.name)]
        waiting = sum(row.offered is not None for row in own)
        infos.append(
            McpServerInfo(
                server.agent,
                server.spec.name,
                server.spec.url or server.spec.argv[0],
                server.state,
                mcp.why_down(server),
                approved=len(own) - waiting,
                waiting=waiting,
            )
        )
    return infos


@operations.changes(timeout_s=INSTALL_S)
async def add(
    mcp: McpService,
    agent: str,
    server: str,
    recipe: str,
    *,
    read: Sequence[str] = (),
    write: Sequence[str] = (),
    env: Sequence[str] = (),
    headers: Sequence[str] = (),
    network: bool = False,
    replace: bool = False,
    world: Literal["own", "web", "both"] | None = None,
) -> AddedServer:
    """Install a server, test it in its jail, and add it to an agent. Every call needs approval.

    `recipe` is a command, a URL, or the JSON from a README. `env` contains ``NAME=VALUE`` items and
    `headers` contains ``NAME: VALUE`` items. Values that look like secrets are stored in the vault.
    `world` tells labels what a networked server accesses.
    """
    from pathlib import Path

    from akshi_mesh.features.mcp.adding import steps
    from akshi_mesh.features.mcp.adding.recipe import from_text

    if any("\0" in text for text in (recipe, *read, *write)):
        raise BadRequest("invalid MCP server settings: a command or a path has a NUL character")
    for path in (*read, *write):
        if not path.startswith(("/", "~")):
            raise BadRequest(f"{path[:200]}: expected an absolute path, starting with / or ~")
    new = steps.NewServer(
        name=server, agent=agent, read=read, write=write, env=env, headers=headers, tools=(),
        reads=(), ask="writes", network=network, memory_mb=None, replace=replace, yes=False,
        world=world,
    )  # fmt: skip
    variables = {"userHome": str(Path.home())}
    return await mcp.changing(
        lambda setup: steps.add(setup, new, lambda: from_text(recipe, server, variables))
    )


@operations.changes(timeout_s=PATIENT_S)
async def give(mcp: McpService, agent: str, server: str, other: str) -> Done:
    """Copy a server to another agent.

    The copy has the same permissions and approved tools.
    """
    from akshi_mesh.features.mcp.adding import steps

    await mcp.changing(lambda setup: steps.give(setup, agent, server, other))
    return {"note": f"{other} now has the tools of {server}"}


@operations.changes(timeout_s=PATIENT_S, urgent=True)
async def remove(mcp: McpService, agent: str, server: str) -> Done:
    """Remove a server, and delete its package and secrets."""
    from akshi_mesh.features.mcp.adding import steps

    data = await mcp.changing(lambda setup: steps.remove(setup, agent, server))
    return {"note": f"{server} was removed" + (f"; its data stays in {data}" if data else "")}


@operations.changes(timeout_s=PATIENT_S)
async def look(mcp: McpService, agent: str, server: str) -> list[McpToolInfo]:
    """Start a server if necessary, and list its current tools."""
    try:
        await mcp.look(mcp.find(agent, server))
    except ActFailed as failed:
        raise Unavailable(failed.why, hint="akshi-node mcp list") from failed
    return [row.info for row in mcp.pins.rows(agent, server)]


@operations.changes(offline=True, timeout_s=PATIENT_S)
async def try_url(
    mcp: McpService,
    agent: str,
    server: str,
    *,
    url: str,
    tools: list[str],
    headers: list[TrialHeader],
) -> ServerTrial:
    """List the tools of a remote server that is not configured yet. Nothing is stored."""
    from akshi_mesh.features.mcp.adding import trial
    from sandbox.agent_spec import McpServerSpec

    with mcp.connected():
        spec = McpServerSpec(server, url=url, tools=tuple(tools))
        return await trial.try_url(agent, spec, headers)


@operations.reads()
async def show(mcp: McpService, agent: str, server: str, tool: str) -> McpToolInfo:
    """Show the definition of a tool as it was last seen."""
    mcp.find(agent, server)
    return mcp.pins.row(agent, server, tool).info


@operations.changes(offline=True)
async def pin(
    mcp: McpService, agent: str, server: str, definitions: list[str], *, reads: list[str]
) -> list[McpToolInfo]:
    """Replace a server's approved tools with `definitions`. `reads` lists the read-only ones."""
    mcp.pins.replace_all(agent, server, definitions, reads=reads)
    for running in mcp.all():
        if (running.agent, running.spec.name) == (agent, server):
            running.close()  # the next start is checked against the new pins
            running.refused = {}
    return [row.info for row in mcp.pins.rows(agent, server)]


@operations.changes(offline=True)  # a home that never ran has no tables yet
async def tools(mcp: McpService, agent: str, server: str) -> list[McpToolInfo]:
    """List the tools of a server as they were last seen."""
    mcp.find(agent, server)
    return [row.info for row in mcp.pins.rows(agent, server)]


@operations.changes(offline=True)
async def confirm_reads(
    mcp: McpService, agent: str, server: str, tools: list[str], *, pins: list[bytes]
) -> list[McpToolInfo]:
    """Mark exactly these tools as read-only. `pins` contains each definition's hash."""
    mcp.find(agent, server)
    if len(tools) != len(pins):
        raise BadRequest(
            "expected one hash in `pins` for each tool, to identify the definition that was "
            "reviewed"
        )
    mcp.pins.confirm_reads(agent, server, dict(zip(tools, pins, strict=True)))
    return [row.info for row in mcp.pins.rows(agent, server)]


@operations.changes()
async def approve(mcp: McpService, agent: str, server: str, tool: str, pin: bytes) -> McpToolInfo:
    """Approve the definition that has the hash `pin`, if the server still offers it."""
    found = mcp.find(agent, server)
    approved = mcp.pins.approve(agent, server, tool, pin)
    found.forget(tool)
    return approved.info


@operations.reads()
async def begin_login(mcp: McpService, agent: str, server: str) -> LoginTarget:
    """Return what a program needs to sign in to a remote server with OAuth."""
    return mcp.login_of(mcp.find(agent, server)).target


@operations.changes(timeout_s=PATIENT_S)
async def ask_issuer(
    mcp: McpService,
    agent: str,
    server: str,
    *,
    method: str,
    url: str,
    headers: list[tuple[str, str]],
    body: bytes,
) -> IssuerAnswer:
    """Send one OAuth request from the node, using its proxy and address checks."""
    from akshi_mesh.features.mcp.login import issuer
    from sandbox.rules.endpoint import Url

    target = mcp.login_of(mcp.find(agent, server)).target
    try:
        status, found, data = await issuer.ask_issuer(
            method, Url.parse(url), headers, body, server=target.url, issuer=target.issuer
        )
    except RequestFailed as failure:
        raise Unavailable(failure.why) from failure
    return IssuerAnswer(status, list(found), data)


@operations.changes(timeout_s=PATIENT_S)
async def finish_login(
    mcp: McpService, agent: str, server: str, client: OAuthClient, tokens: OAuthTokens
) -> None:
    """Store a login's tokens in the vault. The node refreshes them from then on."""
    found = mcp.find(agent, server)
    await mcp.login_of(found).keep(client, tokens)
    found.reset()
