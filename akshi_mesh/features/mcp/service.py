"""Manage agents' MCP servers, which start on first use and stop with their agent.

    down ── first use ──▶ starting ─ session, tools, pins ─▶ up ── exit, stop, timeout ──▶ down
                              └── failure ──▶ down, with exponential backoff

If a call is cancelled, times out or loses its permission, its server is closed, so that abandoned
work cannot continue. A call that a remote server rejects because the session expired is retried
once, in a new session.

A process keeps the secrets that it started with, and so may a remote session. If one of them is
revoked or removed, the server is closed at once. If one gets a new value while calls are running,
the server is retired: a new `Server` takes later calls, and the old one closes after its last call.
"""

import json
import math
import os
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, AsyncExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Literal

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.api.readiness import Lack
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.stopped_node import StoppedNode
from akshi_mesh.features.mcp import pins
from akshi_mesh.features.mcp.credentials import Credentials
from akshi_mesh.features.mcp.http import over_http
from akshi_mesh.features.mcp.local import (
    cause_in,
    hidden_paths,
    policy_of,
    trusted_paths,
    variables_from_vault,
    why_not_startable,
)
from akshi_mesh.features.mcp.login import tokens
from akshi_mesh.features.mcp.login.tokens import Login, Logins
from akshi_mesh.features.mcp.pins import Definition, Pins, read_listing
from akshi_mesh.features.mcp.session import McpSession, open_session
from akshi_mesh.features.mcp.setup import NodeSetup
from akshi_mesh.features.mcp.transports import (
    Connect,
    NotServed,
    SessionExpired,
    StderrLog,
    ToolRefused,
    bounded,
    over_pipes,
    server_failed,
    shown,
)
from akshi_mesh.http.fetcher import without_secrets
from akshi_mesh.http.proxy import use_proxy
from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process.machine_clock import wall_ms
from identity.keys import Did
from sandbox.agent_spec import AgentSpec, McpServerSpec
from sandbox.capabilities.mcp import ALL_SERVERS, CallTool
from sandbox.errors import (
    ActFailed,
    AuditUnavailable,
    FaultCode,
    MalformedInput,
    first_of,
    refusals_as_unknown,
)
from sandbox.hostcall import RESULT_BYTES_MAX, TEXT_BYTES_MAX
from sandbox.pacing import alarm
from sandbox.pacing.background import Background
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.rate import LoopShare
from sandbox.ports import SecretsPort, StopCheck
from sandbox.rules.endpoint import Url
from sandbox.runtimes.native.output import AgentLines
from sandbox.runtimes.native.program import NativeJail, probe, require
from sync.errors import StoreError

log = structlog.get_logger()

TABLES: Final = (*pins.TABLES, *tokens.TABLES)
START_S_MAX: Final = 30.0  # to open a session and list tools; interpreters take seconds
BACKOFF_S: Final = (0.5, 60.0)  # initial and maximum delay after a failure
REFUSED_MAX: Final = 20  # refused tools logged per listing
STABLE_S: Final = 60.0  # a server that ran this long is not in a crash loop
LACKS_S: Final = 30.0  # how long after its backoff a failed server still counts as missing


@dataclass(slots=True, eq=False)
class Server:
    """The state of one agent's MCP server, whether or not it is running."""

    agent: str
    spec: McpServerSpec
    session: McpSession | None = None
    tools: Mapping[str, Definition] = field(default_factory=dict)
    refused: Mapping[str, str] = field(default_factory=dict)
    error: str | None = None  # why the last start or the last request has failed
    said: Sequence[str] = ()  # the last lines of its standard error; only for the owner
    needs_login: bool = False  # the last rejection was HTTP status 401
    failures: int = 0
    not_before_s: float = -math.inf
    began_s: float = 0.0
    scope: trio.CancelScope | None = None
    over: trio.Event | None = None  # set once the current run has fully shut down
    starting: trio.Lock = field(default_factory=trio.Lock)
    listing: trio.Lock = field(default_factory=trio.Lock)
    named: frozenset[str] = frozenset()  # refused tools that were already logged
    share: LoopShare | None = None  # limits the event loop time that this server can use
    credentials: Credentials | None = None  # as of the last start, or the last change since
    calls: int = 0  # host calls and operations that are using it
    why_stopped: str = ""  # why the current run was stopped, if a secret was withdrawn

    @property
    def state(self) -> Literal["up", "down", "failed"]:
        """The state that `mcp list` reports."""
        if self.error:
            return "failed"
        return "down" if self.session is None else "up"

    @property
    def urls(self) -> tuple[Url, ...]:
        """A remote server's URL as a one-item tuple, or () for a local server.

        Secrets that are bound to this URL must be redacted from the server's responses.
        """
        try:
            return () if self.spec.url is None else (Url.parse(self.spec.url),)
        except MalformedInput:  # then nothing was sent there either
            return ()

    def forget(self, tool: str) -> None:
        """Drop any cached refusal of `tool`, and make the next call fetch the tool list again."""
        self.refused = {name: why for name, why in self.refused.items() if name != tool}
        if self.session is not None:
            self.session.forget_listing()

    def reset(self) -> None:
        """After a new login or secret, clear the error and backoff, and expire the session."""
        self.error = None
        self.failures = 0
        self.not_before_s = -math.inf
        if self.session is not None:
            self.session.is_expired = True

    def close(self) -> None:
        """Close the session and stop the server process immediately."""
        self.session = None
        if self.scope is not None:
            self.scope.cancel()


class McpService:
    """The node's `ToolPort`, which runs MCP servers and calls their tools. Start it with `run`.

    Args:
        agents: the agents whose configured servers to manage.
        pins: the approved tool definitions.
        hidden: node paths that no server may see.
        trusted: paths that no server may replace; see `JailPolicy`.
        environ: the node's environment; a server only gets its configured variables.
        secrets: keeps secrets out of tool arguments and results.
        logins: the OAuth logins of remote servers.
        agent_log: receives what local servers print.
    """

    changing: NodeSetup  # only set on a running node

    def __init__(
        self,
        agents: Iterable[AgentSpec],
        pins: Pins,
        *,
        hidden: Sequence[str],
        trusted: Sequence[str],
        environ: Mapping[str, str],
        secrets: SecretsPort | None = None,
        logins: Logins | None = None,
        agent_log: AgentLines | None = None,
    ) -> None:
        self._servers: dict[tuple[str, str], Server] = {}
        self._retired: list[Server] = []  # replaced, but still finishing calls
        self.change(agents)
        self.pins = pins
        # Sets up the proxy and logging for outbound requests. A running node already has both.
        self.connected: Callable[[], AbstractContextManager[None]] = nullcontext
        self._secrets = secrets
        self._hidden = tuple(hidden)
        self._trusted = tuple(trusted)
        self._environ = environ
        self._find_jail = probe
        self._logins = logins
        self._agent_log = agent_log
        self._jail: NativeJail | None = None
        self._background = Background()
        self.run = self._background.run

    def change(self, agents: Iterable[AgentSpec]) -> None:
        """Apply a new configuration, closing any server that was removed or changed."""
        before = self._servers
        self._servers = {}
        for agent in agents:
            for spec in agent.mcp_servers:
                key = agent.name, spec.name
                known = before.get(key)
                is_same = known is not None and known.spec == spec
                self._servers[key] = before.pop(key) if is_same else Server(agent.name, spec)
        for server in before.values():
            server.close()
        for server in self._retired:
            if (server.agent, server.spec.name) in before:
                server.close()

    def follow_secrets(self) -> None:
        """Stop or replace each server whose secrets have changed since it started."""
        for server in (*self._servers.values(), *self._retired):
            before = server.credentials
            if before is None:
                continue
            server.credentials = current = Credentials.of(server.agent, server.spec, self._secrets)
            changed = current.changed_since(before)
            if server.over is None:
                if changed:  # the last failure may have been the old value's
                    server.reset()
            elif why := current.why_withdrawn(before):
                server.why_stopped = f"{server.spec.name} was stopped: {why}"
                if server.session is not None:
                    server.session.close(f"was stopped: {why}")
                server.close()
            elif changed - self._renewed_secrets(server):
                self._retire(server)

    def _renewed_secrets(self, server: Server) -> set[str]:
        """Return the OAuth access token's name. Its routine renewals must keep the session."""
        if server.spec.url is None or self._logins is None:
            return set()
        return {self.login_of(server).secret_name}

    def _retire(self, server: Server) -> None:
        """Make later calls start a new process or session, and let the running ones finish."""
        key = server.agent, server.spec.name
        if not server.calls:
            server.close()
        elif self._servers.get(key) is server:
            self._retired.append(server)
            self._servers[key] = Server(
                server.agent,
                server.spec,
                refused=server.refused,
                named=server.named,
                share=server.share,
            )

    @contextmanager
    def _using(self, server: Server) -> Iterator[None]:
        """Count a call to `server`, and close a retired server after its last call."""
        server.calls += 1
        try:
            yield
        finally:
            server.calls -= 1
            if not server.calls and server in self._retired:
                self._retired.remove(server)
                server.close()

    def stop_agent(self, agent: str) -> None:
        """Stop an agent's servers. A later call starts them again."""
        for server in (*self._servers.values(), *self._retired):
            if server.agent == agent:
                server.close()

    def all(self) -> list[Server]:
        return list(self._servers.values())

    def find(self, agent: str, server: str) -> Server:
        """Return the server AGENT/SERVER, or raise NotFound."""
        found = self._servers.get((agent, server))
        if found is None:
            raise NotFound(
                f"no mcp server {agent[:80]}/{server[:80]} is configured",
                hint="akshi-node mcp list",
            )
        return found

    def login_of(self, server: Server) -> Login:
        """Return the login of a remote server, or raise BadRequest."""
        if server.spec.url is None or self._logins is None:
            raise BadRequest(
                f"{server.agent}/{server.spec.name} is a local server; only a server with a "
                "url has a login",
                hint="pass the token to the server in its `env` setting",
            )
        return self._logins.of(server.agent, server.spec)

    def why_down(self, server: Server) -> str:
        """Explain to the owner why an MCP server failed or cannot start.

        Return "" if it seems fine.
        """
        if server.session is not None:
            return server.error or ""
        cause = cause_in(server.said) if server.error else ""
        error = why_not_startable(server.spec, self._environ, server.agent) or server.error or ""
        if not cause:
            return error
        return f"{error}: {self._failure_line(server, ToolRefused(cause))}"

    def lacks(self, agent: AgentSpec) -> Iterator[Lack]:
        """Yield a problem for each of an agent's MCP servers that cannot start or just failed."""
        for spec in agent.mcp_servers if agent.needs("server") else ():
            server = self._servers.get((agent.name, spec.name))
            if server is None or server.session is not None:
                continue
            for variable, name in spec.env_secrets:
                place = Url.parse(spec.secret_place(variable))
                if self._secrets and not self._secrets.names_for(agent.name, place, "GET"):
                    why = f"secret {name} has no value"
                    hint = f"akshi-node secrets set {name}"
                    yield Lack(state="no-secret", why=why, hint=hint)
            has_failed = server.error and trio.current_time() < server.not_before_s + LACKS_S
            if has_failed or why_not_startable(spec, self._environ):
                why = f"its MCP server {spec.name} is down: {self.why_down(server)}"
                yield Lack(state="no-server", why=why, hint="akshi-node mcp list")

    # --- host calls ---------------------------------------------------------------------------

    def pin_problem(self, agent: str, request: CallTool) -> str | None:
        """Return why `agent` may not call the MCP tool in `request`, or None if no reason is known.

        This checks the configuration and the last tool list, without contacting the server.
        """
        server = self._servers.get((agent, request.server))
        if server is None or not server.spec.allows(request.tool):
            return f"tool {request.server}/{request.tool} is not allowed for agent {agent}"
        return server.refused.get(request.tool)

    def is_reading(self, agent: str, request: CallTool) -> bool:
        return self.pins.is_reading(agent, request.server, request.tool)

    def is_destructive(self, agent: str, request: CallTool) -> bool:
        return self.pins.is_destructive(agent, request.server, request.tool)

    def argument_names(self, agent: str, request: CallTool) -> frozenset[str] | None:
        return self.pins.argument_names(agent, request.server, request.tool)

    async def pin_tools(self, agent: str, server: str, *, stop_reason: StopCheck) -> None:
        """Connect to an MCP server. The first tool list seen from it is recorded as approved."""
        found = self._named(agent, server)
        with self._using(found):
            await self._refresh(found, stop_reason, lists=False)

    async def list_tools(self, agent: str, server_name: str, *, stop_reason: StopCheck) -> str:
        """Return, as JSON, the tools that `agent` may call and why any others are refused.

        Raises:
            ActFailed: the server is unavailable.
        """
        if server_name == ALL_SERVERS:
            names = [name for owner, name in self._servers if owner == agent]
            return json.dumps({"tools": [{"name": name} for name in names], "refused": []})
        server = self._named(agent, server_name)
        with self._using(server):
            await self._refresh(server, stop_reason, lists=True)
        tools = [server.tools[name].to_json() for name in sorted(server.tools)]
        refused = [{"name": n, "why": why} for n, why in sorted(server.refused.items())]
        listed = {"tools": tools, "refused": refused}
        return await self._without_secrets(server, listed, FaultCode.UNAVAILABLE, TEXT_BYTES_MAX)

    def _failure_line(self, server: Server, failure: Exception) -> str:
        """Format an error as one line, redacting any credential that the server echoed."""
        if isinstance(failure, NotServed):
            failure = server_failed(server.spec.name, why=str(failure))
        return shown(failure, partial(self._redacted, server))

    async def _without_secrets(
        self, server: Server, answer: object, lost: FaultCode, bytes_max: int
    ) -> str:
        with server.share.charged() if server.share else nullcontext():
            text = await bounded(answer, lost, bytes_max=bytes_max)
            if self._secrets is None:
                return text
            redactor = self._secrets.redactor(server.agent, *server.urls)
            return (await without_secrets(redactor, text.encode())).decode()

    def _redacted(self, server: Server, answer: str) -> str:
        if self._secrets is None:
            return answer
        return self._secrets.redactor(server.agent, *server.urls).text(answer)

    async def call_tool(self, agent: str, request: CallTool, *, stop_reason: StopCheck) -> str:
        """Call a tool and return its result as JSON.

        Raises:
            ActFailed: the tool was not called or, with the code `unknown`, its result was lost.
        """
        if self._secrets:
            leak = await self._secrets.leaks(agent, request.arguments_json.encode())
            if leak is not None:
                raise ActFailed(FaultCode.NOT_ALLOWED, f"the arguments contain the secret {leak}")
        server = self._named(agent, request.server)  # only now: the scan can yield
        with self._using(server):
            try:
                answer = await self._call(server, request, stop_reason)
            except _Expired:
                answer = await self._call(server, request, stop_reason)
        with refusals_as_unknown():
            return await self._without_secrets(server, answer, FaultCode.UNKNOWN, RESULT_BYTES_MAX)

    async def _call(self, server: Server, request: CallTool, stop_reason: StopCheck) -> object:
        session = await self._refresh(server, stop_reason, lists=False)
        why_not = self.pin_problem(server.agent, request)
        if why_not is None and request.tool not in server.tools:
            why_not = f"{request.server} has no tool {request.tool}"
        if why_not is not None:
            raise ActFailed(FaultCode.NOT_ALLOWED, why_not)
        # The node serialized this, so it is trusted, and may exceed the guest's size limit.
        arguments = json.loads(request.arguments_json)
        timer = trio.CancelScope()

        def on_progress() -> None:
            if server.spec.renews_timeout:
                timer.deadline = trio.current_time() + server.spec.timeout_s

        call = partial(session.call_tool, request.tool, arguments, on_progress)
        return await self._watched(server, call, stop_reason, FaultCode.UNKNOWN, timer)

    async def _refresh(self, server: Server, stop_reason: StopCheck, *, lists: bool) -> McpSession:
        """Return an open MCP session whose tools were compared with their approved definitions.

        With `lists`, the tools are fetched again even if the cached list is fresh.
        """
        session = await self._up(server)

        async def refresh() -> None:
            async with server.listing:
                if not session.is_expired and (lists or session.is_tool_list_stale):
                    with suppress(SessionExpired):
                        await self._check_tools(server, session)
                if session.is_expired:
                    await session.reopen()
                    await self._check_tools(server, session)

        if lists or session.is_expired or session.is_tool_list_stale or server.listing.locked():
            await self._watched(server, refresh, stop_reason, FaultCode.UNAVAILABLE)
        return session

    def _named(self, agent: str, name: str) -> Server:
        server = self._servers.get((agent, name))
        if server is None:
            raise ActFailed(FaultCode.NOT_ALLOWED, f"agent {agent} has no mcp server {name}")
        return server

    async def _watched[AnswerT](
        self,
        server: Server,
        call: Callable[[], Awaitable[AnswerT]],
        stop_reason: StopCheck,
        lost: FaultCode,
        timer: trio.CancelScope | None = None,
    ) -> AnswerT:
        """Await `call`, which makes a request to an MCP server, and return its result.

        The request is cancelled if it times out, or if `stop_reason` returns a reason to stop. An
        interrupted request raises ActFailed with the fault code `lost`.
        """
        why = stop_reason()
        if why is not None:
            raise ActFailed(FaultCode.CANCELLED, why)
        if not self._background.is_running:
            raise ActFailed(FaultCode.CANCELLED, "the node is stopping")
        watch = _Watch(timer or trio.CancelScope(), stop_reason)
        watch.scope.deadline = trio.current_time() + server.spec.timeout_s
        self._background.start_soon(watch.run)
        is_answered = False
        try:
            with watch.scope, server.share.charged() if server.share else nullcontext():
                answer = await call()
                is_answered = True
                server.error = None
                return answer
        except NotServed as refused:
            is_answered = True
            server.error = self._failure_line(server, refused)
            server.needs_login = refused.status == 401
            kind = _Expired if isinstance(refused, SessionExpired) else ActFailed
            raise kind(FaultCode.UNAVAILABLE, server.error) from refused
        except ToolRefused as refused:
            is_answered = True
            reason = self._failure_line(server, refused)
            raise ActFailed(FaultCode.UNAVAILABLE, f"the server says: {reason}") from refused
        except (AuditUnavailable, StoreError) as error:
            raise ActFailed(FaultCode.UNAVAILABLE, str(error)) from error
        except Exception as failure:  # see `_run_session`
            server.error = self._failure_line(server, failure)
            raise ActFailed(lost, server.error) from failure
        finally:
            watch.over.cancel()
            if not is_answered:
                server.close()
        late = (
            f"{server.spec.name} did not respond within {server.spec.timeout_s:g} s (timeout_secs)"
        )
        server.error = server.error if watch.why else late
        raise ActFailed(lost, watch.why or late)

    # --- server lifecycle ---------------------------------------------------------------------

    async def look(self, server: Server) -> None:
        """Refresh a server's tool list for the owner, starting the server if necessary.

        Raises:
            ActFailed: the server is unavailable.
        """
        with self._using(server):
            await self._refresh(server, lambda: None, lists=True)

    async def _check_tools(self, server: Server, session: McpSession) -> None:
        tools, broken = await session.list_tools()
        cleaned = partial(self._redacted, server)
        listing = read_listing(tools, broken, cleaned=cleaned)
        server.tools, server.refused = self.pins.judge(server.agent, server.spec, listing)
        new = [name for name in listing.refused if name not in server.named]
        server.named = frozenset(listing.refused)
        for name in new[:REFUSED_MAX]:
            who = {
                "agent": server.agent,
                "server": server.spec.name,
                "tool": escape_text(cleaned(name)),
            }
            log.warning("mcp.tool_refused", why=listing.refused[name], **who)

    async def _up(self, server: Server) -> McpSession:
        """Return the session with `server`; start the server if it is down."""
        async with server.starting:
            if server.session is not None:
                return server.session
            if server.over is not None:
                await server.over.wait()
            wait_s = server.not_before_s - trio.current_time()
            if wait_s > 0:
                why = f"{server.error}; it can be retried in {math.ceil(wait_s)} s"
                raise ActFailed(FaultCode.UNAVAILABLE, why)
            if not self._background.is_running:
                raise ActFailed(FaultCode.CANCELLED, "the node is stopping")
            session: McpSession | None = await self._background.start(self._run_server, server)
            if session is None:
                raise ActFailed(FaultCode.UNAVAILABLE, server.error or "the server was stopped")
            return session

    async def _run_server(
        self,
        server: Server,
        *,
        task_status: trio.TaskStatus[McpSession | None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Run a server once, from start to shutdown. Failures are recorded in `server.error`."""
        server.over = over = trio.Event()
        server.credentials = Credentials.of(server.agent, server.spec, self._secrets)
        server.why_stopped = ""
        server.share = server.share or LoopShare()
        try:
            with server.share.charged():
                session = await self._run_session(server, task_status)
        finally:
            server.over = None
            over.set()
        if session is None:
            task_status.started(None)

    async def _run_session(
        self, server: Server, task_status: trio.TaskStatus[McpSession | None]
    ) -> McpSession | None:
        who = {"agent": server.agent, "server": server.spec.name}
        end = _ServerExit()
        error = ""
        session: McpSession | None = None
        with trio.CancelScope(deadline=trio.current_time() + START_S_MAX) as server.scope:
            try:
                async with AsyncExitStack() as stack:
                    connect = await self._transport_to(server)
                    opened = await stack.enter_async_context(
                        open_session(server.spec.name, connect, end.come)
                    )
                    await self._check_tools(server, opened)
                    server.scope.deadline = math.inf
                    server.session = opened
                    server.error = None
                    server.began_s = trio.current_time()
                    session = opened
                    log.info("mcp.up", tools=len(server.tools), **who)
                    task_status.started(session)
                    await end.has_come.wait()
                    server.session = None
                    error = f"{server.spec.name} {end.why}"
            # Catch everything: a broken or hostile server must never bring down the node.
            except* Exception as failures:
                failure = first_of(failures)
                error = self._failure_line(server, failure)
                server.needs_login = isinstance(failure, NotServed) and failure.status == 401
            finally:
                server.session = None
                server.tools = {}
        if server.scope.cancelled_caught and trio.current_time() >= server.scope.deadline:
            error = f"{server.spec.name} did not start within {START_S_MAX:g} s"
        self._note_end(server, error)
        if server.why_stopped:
            server.error = error = server.why_stopped
        elif session is None and not error:
            server.error = f"{server.spec.name} was stopped before it responded"
        log.info("mcp.down", why=error, **who)
        return session

    async def _transport_to(self, server: Server) -> Connect:
        spec = server.spec
        if spec.url is not None:
            login = None if self._logins is None else self.login_of(server)
            return partial(over_http, self._secrets, server.agent, spec, login=login)
        if self._jail is None or not self._jail.is_known:
            self._jail = await trio.to_thread.run_sync(self._find_jail)
            if self._jail.level == "no-namespaces":
                log.warning("mcp.weaker_jail", why=self._jail.why, hint="akshi-node doctor")
        level = require(self._jail)
        stderr_log = StderrLog(server.agent, spec.name, self._agent_log)
        server.said = stderr_log.last
        policy = policy_of(
            spec,
            hidden=self._hidden,
            trusted=self._trusted,
            environ=self._environ,
            from_vault=variables_from_vault(server.agent, spec, self._secrets),
        )
        return partial(over_pipes, spec, policy, level, stderr_log)

    def _note_end(self, server: Server, error: str) -> None:
        lasted_s = trio.current_time() - server.began_s if server.began_s else 0.0
        server.began_s = 0.0
        if not error:
            server.failures = 0
            return
        server.failures = 1 if lasted_s >= STABLE_S else server.failures + 1
        server.error = error
        pause_s = Backoff(*BACKOFF_S, jitter=0).pause_s(server.failures)
        server.not_before_s = trio.current_time() + pause_s


class _Expired(ActFailed):
    """A call did not run because its session had expired on the server."""


class _ServerExit:
    """Signals that a server has ended. The first reason given is kept."""

    def __init__(self) -> None:
        self.has_come = trio.Event()
        self.why = ""

    def come(self, why: str) -> None:
        self.why = self.why or why
        self.has_come.set()


class _Watch:
    """Cancels a call as soon as it is no longer allowed."""

    def __init__(self, scope: trio.CancelScope, stop_reason: StopCheck) -> None:
        self.scope = scope
        self.why: str | None = None
        self.over = trio.CancelScope()
        self._stop_reason = stop_reason

    async def run(self) -> None:
        with self.over:
            # The call may finish between the alarm and this task waking up. `stop_reason` must
            # not be called after that, because the agent's task no longer tracks the call.
            while not self.over.cancel_called:
                if (why := self._stop_reason()) is not None:
                    self.why = why
                    self.scope.cancel()
                    return
                await alarm.wait()


def build(node: NodeContext) -> McpService:
    service = McpService(
        node.config.agents,
        Pins(node.database, node.audit, me=str(node.did), wall_ms=wall_ms),
        hidden=hidden_paths(node.home),
        trusted=trusted_paths(node.config.source or str(node.home.config_path)),
        environ=os.environ,  # a server only gets its configured variables
        secrets=node.secrets,
        logins=Logins(
            node.database,
            secrets=node.secrets,
            vault=node.vault,
            wall_ms=wall_ms,
            acts=node.ports.acts,
        ),
        agent_log=node.ports.log,
    )
    service.changing = NodeSetup(node)
    node.follow(lambda config: service.change(config.agents))
    node.ports.tools = service
    node.hooks.needs.append(service.lacks)
    node.agent_stopped.append(service.stop_agent)
    node.secrets_changed.append(service.follow_secrets)
    node.runs.append(service.run)
    return service


def build_offline(node: StoppedNode) -> McpService:
    """Construct the MCP service for a stopped node. It manages approvals but starts no servers."""
    pins = Pins(node.database, node.audit, me=str(Did(node.me)), wall_ms=wall_ms)
    service = McpService(node.config.agents, pins, hidden=(), trusted=(), environ={})

    @contextmanager
    def connected() -> Iterator[None]:
        before = structlog.get_config()
        structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # a command has no log
        node.home_hooks.proxy.use(node.config, node.home_hooks.secrets.open_broker(node))
        try:
            yield
        finally:
            use_proxy(None)
            structlog.configure(**before)

    service.connected = connected
    return service
